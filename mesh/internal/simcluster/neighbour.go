package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/record"
)

// A neighbour is a host that runs the same engines as a daemon, but has no bridge and no files.
type neighbour struct {
	*compose.Engines
	store ipam.MemStore
	stop  func()
	conns []*conn // from simulated hosts, oldest first
}

// feed returns the connection on which the neighbour receives the news of all simulated hosts, or nil.
func (n *neighbour) feed() *conn {
	if n == nil || len(n.conns) == 0 {
		return nil
	}
	return n.conns[0]
}

func (c *cluster) startNeighbour(h *host) error {
	records := new(record.MemStore)
	if err := records.Save(record.ShortID, []byte(h.shortID.String())); err != nil {
		return err
	}

	sockets, err := compose.Listen(nil, h.addr().String())
	if err != nil {
		return err
	}
	router, err := compose.NewRouter(sockets, mesh.Config{
		Name: h.name, UID: h.uid, Store: records, Nickname: h.nickname(), Password: []byte(c.password), Plaintext: c.password == "",
	})
	if err != nil {
		return err
	}

	plane := dataplane.Config{Router: router, Relay: true, Carriers: []dataplane.Carrier{idleOverlay{}}, Log: slog.New(slog.DiscardHandler)}
	engines, err := compose.New(plane, compose.Underlay{Sockets: sockets})
	if err != nil {
		return err
	}
	pool := ipam.Config{Universe: c.universe, Bootstrap: c.state.seeds, Store: &h.real.store}
	if err := engines.AddControlPlane(compose.Config{IPAM: pool}); err != nil {
		return err
	}
	if err := h.registerNames(engines.Names, c.universe); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(c.ctx)
	var running sync.WaitGroup
	start := func(name string, run func(context.Context) error) {
		running.Go(func() {
			if err := run(ctx); err != nil && ctx.Err() == nil {
				c.events <- func() error { return fmt.Errorf("%s of %s: %w", name, h.nickname(), err) }
			}
		})
	}
	engines.Start(start)
	h.real.Engines, h.real.conns = engines, nil
	h.real.stop = func() {
		engines.SkipDrain()
		cancel()
		running.Wait()
		_ = sockets.Close() // if a socket stays open, the restart fails
	}
	return nil
}

// idleOverlay links real hosts to simulated hosts. It discards frames, but its links count as
// established, so that the daemon has to compute routes for frames to the whole cluster.
type idleOverlay struct{}

func (idleOverlay) Encrypts() bool                                   { return true }
func (o idleOverlay) Open(dataplane.Setup) (dataplane.Engine, error) { return o, nil }
func (o idleOverlay) Overlays() []overlay.Overlay                    { return []overlay.Overlay{o} }

func (idleOverlay) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

func (idleOverlay) Name() string { return "idle" }

func (idleOverlay) Prepare(p overlay.Params) (overlay.Link, error) { return &idleLink{params: p}, nil }

type idleLink struct {
	params    overlay.Params
	reporting sync.WaitGroup
}

func (l *idleLink) Confirm() {
	l.reporting.Go(func() { l.params.Report(overlay.Event{Kind: overlay.Established}) })
}

func (*idleLink) Send([]overlay.Frame) {}
func (*idleLink) Control(byte, []byte) {}
func (l *idleLink) Close()             { l.reporting.Wait() }

func (l *idleLink) Status() overlay.LinkStatus {
	return overlay.LinkStatus{Overlay: idleOverlay{}.Name(), Encrypted: l.params.Key != nil, Established: true}
}
