package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// weaverConfig configures the reference daemon. The daemon is a child process of this program, which
// gets the exported fields, or a weaver command.
type weaverConfig struct {
	Name           peer.Name
	Host           netip.Addr
	Peers          []string
	Password       string
	Overlay        string // the only one to offer; empty offers all
	DNSListen      string // empty turns DNS off
	ResolvConf     string
	Expose         bool
	Mode, Shortcut string
	MTU, FullMesh  int
	Range          netip.Prefix // zero turns off address allocation, and with it the rules for named networks
	Seed           peer.Name    // owns the whole range at first; zero makes the peers vote
	Network        string       // the containers' named network
	FlowRecords    bool
	SpoofGuard     bool
	Socket         string

	// In a pair, these fields apply only to the first host.
	Leaf       bool
	UplinkRate int64

	// These fields apply only to a child process.
	LogLevel slog.Level
	Handover bool          // descriptor 3 is the file for daemon.Config.Handover
	Cluster  *largeCluster // the network policies to enforce
	profile  string        // the file for a CPU profile

	// These fields apply only to a weaver command.
	program      string
	policyFile   string
	passwordFile string   // instead of Password
	operator     peer.Key // signs revocations and rotations
	defaultDNS   bool     // the DNS server chooses its addresses; DNSListen must be empty

	kernelPath string // the path on which the kernel must forward; "any" accepts all
	oneHost    bool   // both containers are on the first host
	restricted bool   // each container has both lists of access rules, which name the other container
}

// startWeaver starts the daemon in a namespace, and waits until its control socket answers or ctx ends.
// The daemon runs until the group is closed.
func (g *group) startWeaver(ctx context.Context, ns *lab.Namespace, c weaverConfig, files ...*os.File) (d *child, err error) {
	lasting := context.WithoutCancel(ctx)
	if c.program == "" {
		d, err = g.start(lasting, ns, "weaver", c, c.profile, files...)
	} else {
		d, err = g.startProgram(lasting, ns, "weaver", c.commandLine())
	}
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { cancel(d.failed(cmp.Or(d.wait(), errors.New("exited")))) }()

	client := api.NewClient(c.Socket)
	return d, poll(ctx, func() (bool, error) {
		_, err := client.ReportOf(ctx, api.Query{})
		return err == nil, err
	})
}

// runWeaver runs the daemon in a child process.
func runWeaver(ctx context.Context, c weaverConfig) error {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS((runtime.GOMAXPROCS(0) + 1) / 2) // as the weaver command does
	}

	config := daemon.Config{
		Name: c.Name, Host: c.Host, Peers: c.Peers, Password: []byte(c.Password), Overlays: strings.Fields(c.Overlay),
		Mode: daemon.Mode(c.Mode), Shortcut: c.Shortcut, MTU: c.MTU, FullMesh: c.FullMesh, Range: c.Range, FlowRecords: c.FlowRecords,
		NoDNS: c.DNSListen == "", DNSListen: c.DNSListen, ResolvConf: c.ResolvConf, Expose: c.Expose, HTTPAddr: c.Socket, DBPrefix: c.Socket + "-",
		SpoofGuard: c.SpoofGuard, Leaf: c.Leaf, UplinkRate: c.UplinkRate, Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: c.LogLevel})),
	}
	if c.Password == "" {
		config.MinSecurity = mesh.SecurityNone
	}
	if c.Handover {
		config.Handover = os.NewFile(3, "handover")
	}
	if c.Seed != 0 {
		config.Bootstrap = ipam.Seed(c.Seed)
	}
	if c.Cluster != nil {
		config.Cluster = c.Cluster.serve
	}

	return daemon.Run(ctx, config)
}

// commandLine returns the command that is equivalent to runWeaver. It omits the flags that have their
// default, so that it also suits releases that lack them.
func (c weaverConfig) commandLine() []string {
	args := []string{
		c.program, "launch", "--name=" + c.Name.String(), "--http-addr=" + c.Socket, "--db-prefix=" + c.Socket + "-",
		"--resolv-conf=" + cmp.Or(c.ResolvConf, os.DevNull),
		// The daemon must not find the machine's Docker or Weave Net.
		"--docker-api=unix://" + c.Socket + "-docker", "--import=",
	}
	add := func(wanted bool, flag string) {
		if wanted {
			args = append(args, flag)
		}
	}

	add(c.Host.IsValid(), "--host="+c.Host.String())
	add(c.Password != "", "--password="+c.Password)
	add(c.passwordFile != "", "--password-file="+c.passwordFile)
	add(c.Password == "" && c.passwordFile == "", "--min-security=none")
	add(c.operator != peer.Key{}, "--operator-key="+c.operator.String())
	add(c.Overlay != "", "--overlays="+c.Overlay)
	add(c.Mode != "", "--mode="+c.Mode)
	add(c.Shortcut != "", "--shortcut="+c.Shortcut)
	add(c.MTU != 0, fmt.Sprint("--mtu=", c.MTU))
	add(c.FullMesh != 0, fmt.Sprint("--full-mesh=", c.FullMesh))
	add(c.Range.IsValid(), "--ipalloc-range="+c.Range.String())
	add(!c.Range.IsValid(), "--ipalloc-range=")
	add(c.Seed != 0, "--ipalloc-init=seed="+c.Seed.String())
	add(c.DNSListen == "" && !c.defaultDNS, "--no-dns")
	add(c.DNSListen != "", "--dns-listen-address="+c.DNSListen)
	add(c.Expose, "--expose")
	add(c.FlowRecords, "--flow-records")
	add(c.SpoofGuard, "--spoof-guard")
	add(c.Leaf, "--leaf")
	add(c.UplinkRate != 0, fmt.Sprintf("--uplink-rate=%dbit", c.UplinkRate))
	add(c.policyFile != "", "--network-policies="+c.policyFile)

	return append(args, c.Peers...)
}
