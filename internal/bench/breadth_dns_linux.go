package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
)

const (
	queryBatch = 500
	// dnsmasqPort is on the host's address on the overlay, so that both servers' queries take the same path.
	dnsmasqPort = 5353
)

func (s *breadthSite) dnsCycles() []cycle {
	return []cycle{
		{shortWindow, []step{
			{item("DNS query for a name").beside(dnsmasq), s.queryDaemon(s.in.names)},
			{peerOp(dnsmasq), s.queryDnsmasq},
		}},
		reads(item("DNS query for a service"), s.queryDaemon(s.in.services)),
	}
}

// query lets the first workload resolve random labels, at a port of its host.
func (s *breadthSite) query(ctx context.Context, port uint16, labels []string) error {
	conn, err := s.workloads[0].DialContext(ctx, "udp4", netip.AddrPortFrom(s.gateway, port).String())
	if err != nil {
		return err
	}
	defer conn.Close()

	for range queryBatch {
		if err := resolve(conn, pick(s.random, labels)); err != nil {
			return err
		}
	}
	return nil
}

func (s *breadthSite) queryDaemon(labels func() []string) action {
	return func(ctx context.Context) (effort, error) { return effort{ops: queryBatch}, s.query(ctx, 53, labels()) }
}

// queryDnsmasq sends the queries to a dnsmasq that has the same names, if dnsmasq is installed. The
// server counts as the client, because it is not the measured process.
func (s *breadthSite) queryDnsmasq(ctx context.Context) (done effort, err error) {
	if _, err := exec.LookPath(dnsmasq); err != nil {
		return done, nil
	}

	names := s.in.names()
	var hosts strings.Builder
	for i, name := range names {
		fmt.Fprintf(&hosts, "10.%d.%d.%d %s\n", 40+i>>16, byte(i>>8), byte(i), qualified(name))
	}
	if err := os.WriteFile(s.file("hosts"), []byte(hosts.String()), 0o600); err != nil {
		return done, err
	}

	var g group
	defer g.close(&err)
	server, err := g.startProgram(ctx, s.hosts[measuredHost].Namespace, dnsmasq, []string{
		dnsmasq, "--no-daemon", "--conf-file=/dev/null", "--no-hosts", "--no-resolv", "--addn-hosts=" + s.file("hosts"), fmt.Sprint("--port=", dnsmasqPort),
	})
	if err != nil {
		return done, err
	}
	err = poll(ctx, func() (bool, error) {
		err := s.query(ctx, dnsmasqPort, names)
		return err == nil, err
	})
	if err != nil {
		return done, err
	}

	before := processCPU(server.Pid)
	err = s.query(ctx, dnsmasqPort, names)
	return effort{queryBatch, processCPU(server.Pid) - before}, err
}
