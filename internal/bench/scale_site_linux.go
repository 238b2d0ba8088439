package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	scaleRange = "10.32.0.0/12"
	scaleDNS   = "127.0.0.1:53" // in the daemon's namespace
)

// A scaleSite is a pair whose first host runs the daemon, and whose second host runs all other peers.
type scaleSite struct {
	pair
	commands io.Writer
	reports  *json.Decoder
	cluster  struct { // the simulator's last report
		Target  string
		Records int
		Names   []string
	}
}

// startCluster starts the simulator, and waits until its peers have settled.
func (s *scaleSite) startCluster(ctx context.Context, simulator string, peers int) error {
	if err := s.open(); err != nil {
		return err
	}
	if err := s.routePeers(); err != nil {
		return err
	}
	cmd := s.hosts[1].Command(ctx, simulator,
		"--peers", strconv.Itoa(peers), "--daemon", hostPeer(0).String(), "--password", benchPassword, "--range", scaleRange)
	cmd.Stderr = os.Stderr
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.add(func() error { return errors.Join(in.Close(), cmd.Wait()) })
	s.commands, s.reports = in, json.NewDecoder(out)
	return s.readReport()
}

// routePeers makes the addresses of the simulator's peers local to the second host.
func (s *scaleSite) routePeers() error {
	const loopback = 1 // its index in every namespace
	peers := &net.IPNet{IP: net.IP{10, 99, 128, 0}, Mask: net.CIDRMask(17, 32)}
	local := netlink.Route{Dst: peers, LinkIndex: loopback, Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL, Scope: netlink.SCOPE_HOST}
	return errors.Join(
		s.hosts[0].Do(func() error { return netlink.RouteAdd(&netlink.Route{Dst: peers, Gw: s.underlay[1].AsSlice()}) }),
		s.hosts[1].Do(func() error { return netlink.RouteAdd(&local) }),
	)
}

// command sends a command to the simulator.
func (s *scaleSite) command(command string) error {
	if _, err := fmt.Fprintln(s.commands, command); err != nil {
		return fmt.Errorf("send %q to the simulator: %w", command, err)
	}
	return s.readReport()
}

func (s *scaleSite) readReport() error {
	if err := s.reports.Decode(&s.cluster); err != nil {
		return fmt.Errorf("read the simulator's report: %w", err)
	}
	return nil
}

func (s *scaleSite) socket() string { return filepath.Join(s.dir, "weaver.sock") }

func (s *scaleSite) startDaemon(ctx context.Context, profile string) error {
	d, err := s.startWeaver(ctx, s.hosts[0].Namespace, weaverConfig{
		Name: hostPeer(0), Host: s.underlay[0], Peers: []string{s.cluster.Target}, Password: benchPassword,
		Range: netip.MustParsePrefix(scaleRange), DNSListen: scaleDNS, Socket: s.socket(), profile: profile,
	})
	if err != nil {
		return err
	}
	s.daemons = append(s.daemons, d)
	return nil
}
