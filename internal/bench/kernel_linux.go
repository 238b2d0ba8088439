package main

import (
	"context"
	"fmt"
	"io"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/lab"
)

// runKernel compares the daemon's kernel forwarding without Open vSwitch with the host network and
// with plain VXLAN.
func runKernel(ctx context.Context, args []string, out io.Writer) error {
	o := newOptions("kernel", 7, 0.7)
	encrypted := o.Bool("encrypted", false, "compare with VXLAN in ESP, in a guest kernel if this kernel has no ESP")
	before := o.String("before", "", "a shell command to run first in each host's network namespace, such as 'iptables-restore FILE'")
	only := o.String("only", "", "the modes to compare with the host, separated by commas (default: all)")
	if err := o.parse(args); err != nil {
		return err
	}
	var needs []lab.Feature
	if *encrypted {
		needs = []lab.Feature{lab.ESP, lab.NFTables}
	}
	modes := kernelModes(*encrypted, *before)
	chosen, err := choose("mode", *only, modes[1:])
	if err != nil {
		return err
	}
	return o.runComparison(ctx, out, append(modes[:1:1], chosen...), []figure{streamFigure, roundTripFigure}, needs...)
}

func kernelModes(encrypted bool, before string) []mode {
	modes := []mode{
		{name: "vxlan", about: "the kernel's VXLAN and bridge, set up by hand", setup: kernelVXLAN(plainMTU)},
		{name: "bridge", about: "the daemon with --shortcut=off", setup: kernelDaemons("off", "", plainMTU, "bridge")},
		{name: "shortcut", about: "the daemon with --shortcut=on", setup: kernelDaemons("on", "", plainMTU, "ebpf")},
		{name: "encapsulate", about: "the daemon with --shortcut=encapsulate", setup: kernelDaemons("encapsulate", "", plainMTU, "ebpf-encap")},
		{name: "direct", about: "the daemon with --shortcut=direct", bars: map[string]float64{"stream": 0.9, "rr": 1.2},
			setup: kernelDaemons("direct", "", plainMTU, "ebpf-direct")},
		{name: "auto", about: "the daemon with default flags and the largest MTU", bars: map[string]float64{"stream": 0.9, "rr": 1.2},
			setup: kernelDaemons("", "", plainMTU, "ebpf-direct")},
	}
	if encrypted {
		modes = []mode{
			{name: "vxlan-esp", about: "the kernel's VXLAN, bridge and ESP, set up by hand", setup: kernelVXLANInESP(espMTU)},
			{name: "encrypted", about: "the daemon with a password", setup: kernelDaemons("", benchPassword, espMTU, "any")},
		}
	}
	modes = append([]mode{{name: "host", about: "from host to host, without containers", setup: setupHosts}}, modes...)
	for i, m := range modes {
		if i > 0 {
			modes[i].reference = "host"
		}
		modes[i].setup = func(ctx context.Context, p *pair) error {
			for _, h := range p.hosts {
				if err := prepareHost(ctx, h, before); err != nil {
					return err
				}
			}
			return m.setup(ctx, p)
		}
	}
	return modes
}

// prepareHost runs a shell command, if there is one, and turns connection tracking on.
func prepareHost(ctx context.Context, h *lab.Host, command string) error {
	if command != "" {
		if out, err := h.Command(ctx, "sh", "-c", command).CombinedOutput(); err != nil {
			return fmt.Errorf("run %q: %w: %s", command, err, out)
		}
	}
	return h.Do(trackConnections)
}

func setupHosts(_ context.Context, p *pair) error {
	p.mtu, p.addrs, p.containers = underlayMTU, p.underlay, [2]*lab.Namespace{p.hosts[0].Namespace, p.hosts[1].Namespace}
	return nil
}

// trackConnections turns connection tracking on, as on any host with Docker or a stateful firewall.
func trackConnections() error {
	c := new(nftables.Conn)
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "bench"})
	chain := c.AddChain(&nftables.Chain{Table: table, Name: "unused"}) // any ct expression registers the hooks
	c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Ct{Key: expr.CtKeySTATE, Register: 1}}})
	return c.Flush()
}

// kernelDaemons runs the daemon on both hosts, with kernel forwarding on the given path.
func kernelDaemons(shortcut, password string, mtu int, path string) func(context.Context, *pair) error {
	return daemons(weaverConfig{Overlay: "fastdp2", Password: password, Mode: "bridged_vxlan", Shortcut: shortcut, MTU: mtu, kernelPath: path})
}
