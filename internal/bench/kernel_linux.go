package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
)

// runKernel compares the daemon's kernel forwarding without Open vSwitch with the host network and
// with plain VXLAN.
func runKernel(ctx context.Context, args []string, out io.Writer) error {
	o := fastdpOptions{figures: "stream,rr"}
	fs := flag.NewFlagSet("kernel", flag.ContinueOnError)
	encrypted := fs.Bool("encrypted", false, "compare with VXLAN in ESP, in a guest kernel if this kernel has no ESP")
	fs.IntVar(&o.rounds, "rounds", 7, "number of rounds; the medians of all are printed")
	fs.Float64Var(&o.seconds, "seconds", 0.7, "how long each figure is measured in each round")
	fs.BoolVar(&o.json, "json", false, "print one JSON object")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if o.rounds < 1 || o.seconds <= 0 || o.seconds > 3600 {
		return errors.New("kernel: want --rounds of at least 1, --seconds above 0 and up to 3600")
	}
	if *encrypted {
		if done, err := elsewhere(lab.ESP, lab.NFTables); done || err != nil {
			return err
		}
	} else if code, done, err := lab.Reexec(); err != nil {
		return err
	} else if done {
		os.Exit(code)
	}
	res, err := o.run(ctx, kernelModes(*encrypted))
	if o.json {
		return errors.Join(err, json.NewEncoder(out).Encode(res))
	}
	return errors.Join(err, res.print(out))
}

func kernelModes(encrypted bool) []fastdpMode {
	modes := []fastdpMode{
		{name: "vxlan", about: "the kernel's VXLAN and bridge, set up by hand", setup: kernelVXLAN(plainMTU)},
		{name: "bridge", about: "the daemon with --shortcut=off", setup: kernelDaemons("off", "", plainMTU, "bridge")},
		{name: "shortcut", about: "the daemon with default flags and the largest MTU", bars: map[string]float64{"stream": 0.85, "rr": 1.4},
			setup: kernelDaemons("on", "", plainMTU, "ebpf")},
		{name: "encapsulate", about: "the daemon with --shortcut=encapsulate", bars: map[string]float64{"stream": 0.9, "rr": 1.2},
			setup: kernelDaemons("encapsulate", "", plainMTU, "ebpf-encap")},
	}
	if encrypted {
		modes = []fastdpMode{
			{name: "vxlan-esp", about: "the kernel's VXLAN, bridge and ESP, set up by hand", setup: kernelVXLAN(espMTU)},
			{name: "encrypted", about: "the daemon with a password", setup: kernelDaemons("on", "a password of the bench", espMTU, "")},
		}
	}
	modes = append([]fastdpMode{{name: "host", about: "from host to host, without containers", setup: setupHosts}}, modes...)
	for i, m := range modes {
		if i > 0 {
			modes[i].reference = "host"
		}
		modes[i].setup = func(ctx context.Context, p *pair, g *group) error {
			return errors.Join(p.hosts[0].Do(trackConnections), p.hosts[1].Do(trackConnections), m.setup(ctx, p, g))
		}
	}
	return modes
}

func setupHosts(_ context.Context, p *pair, _ *group) error {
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

// kernelDaemons runs the daemon on both hosts, and waits until the kernel forwards the containers'
// frames on the given path. An empty path accepts any.
func kernelDaemons(shortcut, password string, mtu int, path string) func(context.Context, *pair, *group) error {
	return func(ctx context.Context, p *pair, _ *group) error {
		clients, err := p.startWeavers(ctx, weaverConfig{Overlay: "fastdp2", Password: password, Mode: "bridged_vxlan", Shortcut: shortcut, MTU: mtu})
		for i := 0; err == nil && i < len(clients); i++ {
			err = awaitPath(ctx, p, clients[i], path)
		}
		return err
	}
}

func awaitPath(ctx context.Context, p *pair, client *api.Client, path string) error {
	for {
		if err := p.reach(ctx); err != nil { // the hosts learn the containers' addresses from frames
			return err
		}
		r, err := client.Report(ctx)
		if err != nil {
			return err
		}
		for _, c := range r.Router.Connections {
			if r.Datapath.Flows["to_peer"] > 0 && (path == "" || c.Link.KernelPath == path) {
				return nil
			}
		}
		if s := r.Shortcut; s != nil && (strings.HasPrefix(s.Reason, "load programs") && path != "" || ctx.Err() != nil) {
			return fmt.Errorf("the shortcut is not in use: %s", s.Reason)
		}
		if err := pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}
