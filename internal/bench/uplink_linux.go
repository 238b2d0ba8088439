package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
)

// runUplink compares what the daemon and wireguard-go do to the poor uplink of one host.
func runUplink(ctx context.Context, args []string, out io.Writer) (err error) {
	// With a keepalive every 25 s, WireGuard repeats its handshake every 125 s.
	o := newOptions("uplink", 1, 125)
	hosts := o.Int("hosts", 10, "number of hosts, including the host behind the modem")
	kernel := o.Bool("kernel", false, "measure only the daemon with Open vSwitch and ESP, in a guest kernel if this kernel lacks them")
	if err := o.parse(args); err != nil {
		return err
	}
	if *hosts < 2 || *hosts > 100 {
		return errors.New("uplink: want --hosts between 2 and 100")
	}

	modes := uplinkModes(*hosts - 2)
	if *kernel {
		modes = []mode{kernelUplinkMode(*hosts - 2)}
	}
	if err := enterLab(stockFeatures(*kernel)...); err != nil {
		return err
	}

	t := o.newTable([]figure{
		{name: "idle", unit: "MB/day", about: fmt.Sprintf("IP bytes on the uplink of one of %d idle hosts, both directions", *hosts), smaller: true},
		{name: "loaded", unit: "ms", about: fmt.Sprintf("median ping round trip beside the upload; the empty path takes %v", modemRTT), smaller: true},
		{name: "upload", unit: "Mbit/s", about: fmt.Sprintf("4 CUBIC streams through a modem of %g Mbit/s that queues for %v", modemRate/1e6, modemQueue)},
	})
	var pairs []*pair
	for _, m := range modes {
		p := &pair{mode: m, options: o}
		defer p.close(&err)
		if err := p.connect(ctx); err != nil {
			return fmt.Errorf("%s: %w", m.name, err)
		}
		pairs = append(pairs, p)
		t.addMode(m, p.mtu)
	}

	// The modes run at the same time, because each has its own network and needs little CPU time.
	for range o.rounds {
		var g errgroup.Group
		for i, p := range pairs {
			g.Go(func() error {
				values, err := p.measureUplink(ctx, o.window())
				if err != nil {
					return fmt.Errorf("%s: %w", p.mode.name, err)
				}
				t.Modes[i].add(values)
				return nil
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}

	t.summarize()
	return o.report(out, t)
}

// uplinkModes returns the contenders, each with a pair and the given number of further hosts.
func uplinkModes(more int) []mode {
	const paced = 0.95 * modemRate
	return []mode{
		{name: wireGuardGo, about: "a keepalive to each other host every 25 s", setup: behindModem(more, wireGuardSite)},
		{name: "weaver", about: "default flags and a password", reference: wireGuardGo, setup: behindModem(more, weaverSite(weaverConfig{}))},
		{name: "leaf", about: "with --leaf", reference: wireGuardGo, setup: behindModem(more, weaverSite(weaverConfig{Leaf: true}))},
		{
			name: "paced", about: fmt.Sprintf("with --uplink-rate %gmbit", paced/1e6), reference: wireGuardGo,
			setup: behindModem(more, weaverSite(weaverConfig{UplinkRate: paced})),
		},
	}
}

// stockFeatures returns the features with which a stock kernel forwards encrypted frames, if they are wanted.
func stockFeatures(wanted bool) []lab.Feature {
	if !wanted {
		return nil
	}
	return []lab.Feature{lab.OpenVSwitch, lab.ESP}
}

// kernelUplinkMode returns the contender whose links are all kernel tunnels.
func kernelUplinkMode(more int) mode {
	site := func(ctx context.Context, p *pair, far []farHost) error {
		if err := weaverSite(weaverConfig{})(ctx, p, far); err != nil {
			return err
		}
		return awaitTunnels(ctx, p.clients[0], 1+len(far))
	}
	return mode{name: "ovs-esp", about: "default flags and a password, with Open vSwitch and ESP", setup: behindModem(more, site)}
}

// measureUplink returns the figures of runUplink. The idle bytes are counted for the whole window.
func (p *pair) measureUplink(ctx context.Context, window time.Duration) ([]float64, error) {
	if err := backoff.Sleep(ctx, window/2); err != nil { // the hosts settle
		return nil, err
	}
	idle, err := p.megabytesPerDay(ctx, window)
	if err != nil {
		return nil, err
	}

	// The pings begin when the upload has filled the modem's queue, and end before the upload does.
	duration := window / 5
	var upload carried
	var loading errgroup.Group
	loading.Go(func() (err error) {
		upload, err = p.carry(ctx, duration, flow{0, "source", "sink", streamsEach})
		return err
	})
	_ = backoff.Sleep(ctx, duration/3) // the upload reports a cancellation
	trips, err := p.pings(ctx, max(1, int(duration/2/pingInterval)))
	if err := errors.Join(err, loading.Wait()); err != nil {
		return nil, err
	}

	return []float64{idle, stats.Median(trips) / 1000, upload.gigabits() * 1000}, nil
}

// megabytesPerDay extrapolates the traffic of the first host during a window.
func (p *pair) megabytesPerDay(ctx context.Context, window time.Duration) (float64, error) {
	before, err := p.traffic()
	if err != nil {
		return 0, err
	}
	if err := backoff.Sleep(ctx, window); err != nil {
		return 0, err
	}
	after, err := p.traffic()
	if err != nil {
		return 0, err
	}

	bytes := after.RxBytes + after.TxBytes - before.RxBytes - before.TxBytes
	return float64(bytes) / 1e6 * 24 / window.Hours(), nil
}
