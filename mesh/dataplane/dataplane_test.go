package dataplane_test

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// A cluster is a simulated underlay. Its hosts have numbers.
type cluster struct {
	t      *testing.T
	tcp    *meshtest.Network
	udp    *sleevetest.Network
	frames *overlaytest.Network
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t, meshtest.NewNetwork(time.Millisecond), sleevetest.New(1), overlaytest.NewNetwork()}
	c.udp.SetShape(sleevetest.Shape{Delay: time.Millisecond})
	return c
}

func addrOf(number byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, number}), mesh.DefaultPort)
}

// router returns the router of a host, which dials host 1.
func (c *cluster) router(number byte, edits ...func(*mesh.Config)) *mesh.Router {
	config := mesh.Config{
		Name: peer.Name(number), Listen: addrOf(number), Network: c.tcp.Host(addrOf(number).Addr()),
		Password: []byte("k8Tz0qLw5RbN3vXe7HcJ1mYd"),
	}
	if number != 1 {
		config.Targets = []string{addrOf(1).String()}
	}
	for _, edit := range edits {
		edit(&config)
	}

	r, err := mesh.New(config)
	require.NoError(c.t, err)
	return r
}

func (c *cluster) sleeveAt(at netip.AddrPort) dataplane.Sleeve {
	socket, err := c.udp.Listen(at)
	require.NoError(c.t, err)
	return dataplane.Sleeve{Socket: socket}
}

// A host is the configuration of a data plane, and then that data plane while it runs.
type host struct {
	dataplane.Config
	number byte
	port   *overlaytest.Port

	plane  *dataplane.Plane
	cancel context.CancelFunc
	result chan error
}

// host returns a correct configuration with sleeve.
func (c *cluster) host(number byte, edits ...func(*mesh.Config)) *host {
	h := &host{number: number, port: overlaytest.NewPort("tap0")}
	h.Router = c.router(number, edits...)
	h.Host = dataplane.PortHost(h.port)
	h.Carriers = []dataplane.Carrier{c.sleeveAt(addrOf(number))}
	return h
}

func (c *cluster) start(hosts ...*host) {
	for _, h := range hosts {
		var err error
		h.plane, err = dataplane.Attach(h.Config)
		require.NoError(c.t, err)

		var ctx context.Context
		ctx, h.cancel = context.WithCancel(context.Background())
		h.result = make(chan error, 1)
		go func() {
			defer close(h.result)
			h.result <- h.Router.Run(ctx)
		}()
		c.t.Cleanup(func() { _ = h.stop() })
	}
}

func (h *host) stop() error {
	h.cancel()
	return <-h.result
}

const etherType = "\x88\xb5" // for experiments

// send injects a frame for the workload of another host.
func (h *host) send(t *testing.T, to byte) {
	frame := append([]byte{2, 0, 0, 0, 0, to, 2, 0, 0, 0, 0, h.number}, etherType...)
	require.NoError(t, h.port.Inject(append(frame, make([]byte, 46)...)))
}

// received returns how many frames of send have arrived since the previous call.
func (h *host) received() (count int) {
	for len(h.port.Written()) > 0 {
		if frame := <-h.port.Written(); string(frame[12:14]) == etherType {
			count++
		}
	}
	return count
}

func requireConnected(t *testing.T, a, b *host) {
	t.Helper()

	time.Sleep(10 * time.Second)
	a.send(t, b.number)
	b.send(t, a.number)
	time.Sleep(time.Second)

	require.Equal(t, 1, a.received())
	require.Equal(t, 1, b.received())
	require.Empty(t, a.Router.Status().Problems)
}

func (h *host) overlayInUse() string { return h.Router.Status().Connections[0].Link.Overlay }

// A carrier is a program's own carrier.
type carrier struct {
	plain    bool
	overlays []overlay.Overlay
	failure  chan error // ends Run
}

func (c carrier) Encrypts() bool                                 { return !c.plain }
func (c carrier) Open(dataplane.Setup) (dataplane.Engine, error) { return c, nil }
func (c carrier) Overlays() []overlay.Overlay                    { return c.overlays }

func (c carrier) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-c.failure:
		return err
	}
}

func (h *host) prefer(c dataplane.Carrier) {
	h.Carriers = append([]dataplane.Carrier{c}, h.Carriers...)
}

func TestRouterRunsAllParts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.host(1), c.host(2)
		c.start(a, b)

		requireConnected(t, a, b)
		require.Equal(t, "sleeve2", a.overlayInUse())
		require.Equal(t, []string{"sleeve2", "sleeve", "tcp"}, a.plane.Switch().Status().Overlays)

		require.NoError(t, a.stop())
		require.Error(t, a.port.Inject(make([]byte, 60)), "the port is closed")
		require.NoError(t, c.sleeveAt(addrOf(1)).Socket.Close(), "the UDP port is free")
	})
}

func TestRelayNeedsNoHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		onlyTargets := func(config *mesh.Config) { config.NoDiscovery = true }
		relay, a, b := c.host(1, onlyTargets), c.host(2, onlyTargets), c.host(3, onlyTargets)
		relay.Host, relay.Relay = nil, true
		c.start(relay, a, b)

		requireConnected(t, a, b)
		require.Len(t, a.Router.Status().Connections, 1)
	})
}

func TestOnlyChoosesOverlays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.host(1), c.host(2)
		a.Only = []string{"sleeve"}
		c.start(a, b)

		requireConnected(t, a, b)
		require.Equal(t, "sleeve", b.overlayInUse())
	})
}

func TestPlainCarrierServesTrustedSubnet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		trust := func(config *mesh.Config) {
			config.TrustedSubnets = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}
		}
		a, b := c.host(1, trust), c.host(2, trust)
		for _, h := range []*host{a, b} {
			h.prefer(carrier{plain: true, overlays: []overlay.Overlay{c.frames.Overlay(peer.Name(h.number), "own")}})
		}
		c.start(a, b)

		requireConnected(t, a, b)
		require.Equal(t, "own", a.overlayInUse())
	})
}

func TestRestartLosesNoFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := newCluster(t), new(record.MemStore)
		stored := func(config *mesh.Config) { config.Store = store }
		a, b := c.host(1), c.host(2, stored)
		c.start(a, b)
		requireConnected(t, a, b)

		const frames = 300
		go func() {
			for range frames {
				a.send(t, 2)
				time.Sleep(10 * time.Millisecond)
			}
		}()

		time.Sleep(500 * time.Millisecond)
		require.NoError(t, b.stop())
		time.Sleep(time.Second)
		again := c.host(2, stored)
		c.start(again)

		time.Sleep(5 * time.Second)
		require.Equal(t, frames, b.received()+again.received())
	})
}

func TestFailureOfPartStopsRouter(t *testing.T) {
	broken := errors.New("broken")
	for _, tc := range []struct {
		want string
		fail func(h *host, failure chan error)
	}{
		{"overlay own: broken", func(_ *host, failure chan error) { failure <- broken }},
		{"overlay own ended unexpectedly", func(_ *host, failure chan error) { failure <- nil }},
		{"port tap0", func(h *host, _ chan error) { _ = h.port.Close() }},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, failure := newCluster(t), make(chan error)
			h := c.host(1)
			h.prefer(carrier{overlays: []overlay.Overlay{c.frames.Overlay(1, "own")}, failure: failure})
			c.start(h)

			waiting := make(chan error)
			go func() { waiting <- h.Router.WaitPeers(t.Context(), 1) }()
			synctest.Wait()

			tc.fail(h, failure)
			require.ErrorContains(t, <-h.result, tc.want)
			require.ErrorContains(t, <-waiting, tc.want)
		})
	}
}

func TestLeaveStopsDataPlane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.host(1), c.host(2)
		c.start(a, b)
		requireConnected(t, a, b)

		require.NoError(t, b.Router.Leave(t.Context()))
		require.NoError(t, <-b.result)
		require.Error(t, b.port.Inject(make([]byte, 60)))
	})
}

func TestSecondHostWithOneNameFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, original := c.host(1), c.host(2)
		c.start(a, original)
		requireConnected(t, a, original)

		clone := c.host(3, func(config *mesh.Config) { config.Name = 2 })
		c.start(clone)

		err := <-clone.result
		require.ErrorIs(t, err, mesh.ErrNameTaken)
		require.ErrorContains(t, err, "change mesh.Config.Name")
		requireConnected(t, a, original)
	})
}

func TestRunWithDoneContextOnlyReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := newCluster(t), new(record.MemStore)
		stored := func(config *mesh.Config) { config.Store = store }
		first := c.host(1, stored)
		c.start(first)
		time.Sleep(time.Second)
		require.NoError(t, first.stop())
		before, _ := store.Load(record.Restart)
		require.NotEmpty(t, before)

		failed := c.host(1, stored)
		_, err := dataplane.Attach(failed.Config)
		require.NoError(t, err)
		done, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, failed.Router.Run(done))

		after, _ := store.Load(record.Restart)
		require.Equal(t, before, after)
		require.Error(t, failed.port.Inject(make([]byte, 60)), "the port is closed")
		require.NoError(t, c.sleeveAt(addrOf(1)).Socket.Close(), "the UDP port is free")
	})
}
