package apitest

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// This file must import no internal package. It shows that any program can have the presence of a node.

// An underlay connects hosts in memory.
type underlay struct {
	tcp     *meshtest.Network
	udp     *sleevetest.Network
	tunnels *odptest.Network
}

// A wiredHost is a host whose daemon is made of the parts.
type wiredHost struct {
	name   peer.Name
	kernel *odptest.Kernel
	router *mesh.Router
	addrs  *ipam.Allocator
	names  *dns.Table
	stop   func() // stops the daemon, and leaves the kernel running
}

func addrOf(name peer.Name) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(name)}) }

// meshConfig returns the configuration of a router that joins peer 1.
func meshConfig(network *meshtest.Network, name peer.Name) mesh.Config {
	c := mesh.Config{Name: name, Network: network.Host(addrOf(name)), Listen: netip.AddrPortFrom(addrOf(name), mesh.DefaultPort)}
	if name != 1 {
		c.Targets = []string{addrOf(1).String()}
	}
	return c
}

// runParts runs the parts until the test ends or stop is called.
func runParts(t *testing.T, parts ...func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for _, run := range parts {
		running.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}

	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func (u underlay) start(t *testing.T, name peer.Name) *wiredHost {
	h := &wiredHost{name: name, kernel: odptest.New()}
	config := meshConfig(u.tcp, name)

	u.tunnels.Attach(h.kernel, addrOf(name))
	forwarder := vswitch.NewForwarder(name)
	datapath := must(fastdp.New(fastdp.Config{
		Self: name, Forwarder: forwarder, ODP: odp.Config{Dial: h.kernel.Dial},
		Name: "presence-test", // the offload self-test looks for a real device of this name
	}))
	require.NoError(t, datapath.AddPort(t.Context(), "workload"))

	udp := must(sleeve.New(sleeve.Config{Self: name, Socket: must(u.udp.Listen(config.Listen))}))
	sw := must(vswitch.NewSwitch(vswitch.SwitchConfig{
		Self: name, Forwarder: forwarder, Overlays: slices.Concat(datapath.Overlays(), udp.Overlays()),
	}))
	h.router = must(mesh.New(config))
	require.NoError(t, h.router.SetDataPlane(bareplane.Of(sw)))

	h.addrs = must(ipam.New(ipam.Config{
		Bus: h.router, Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Seed(1, 2, 3), Store: new(ipam.MemStore),
	}))
	h.names = must(dns.New(dns.Config{Bus: h.router, Hold: time.Hour}))

	h.stop = runParts(t, datapath.Run, udp.Run, sw.Run, h.router.Run, h.addrs.Run, h.names.Run)
	return h
}

// sendTo sends a frame from a workload of h to a workload of another host.
func (h *wiredHost) sendTo(other *wiredHost) {
	frame := []byte{2, 0, 0, 0, 0, byte(other.name), 2, 0, 0, 0, 0, byte(h.name), 0x88, 0xb5}
	h.kernel.Send("workload", append(frame, make([]byte, 46)...))
}

// awaitState fails unless the source announces the state of a peer in time.
func awaitState(t *testing.T, source presence.Source, name peer.Name, want presence.State, limit time.Duration) {
	t.Helper()

	timeout := time.After(limit)
	for {
		changed := source.Changed()
		state := source.Of(name).State
		if state == want {
			return
		}

		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("peer %s is %s after %v, want %s", name, state, limit, want)
		}
	}
}

func TestPeerPassesThroughAllStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := underlay{meshtest.NewNetwork(time.Millisecond), sleevetest.New(1), odptest.NewNetwork()}
		u.tunnels.ApplyFlows()
		u.tcp.Cut(addrOf(2), addrOf(3))

		hub, a, b := u.start(t, 1), u.start(t, 2), u.start(t, 3)
		addr := must(b.addrs.Allocate(t.Context(), "db", netip.Prefix{}))
		require.NoError(t, b.names.Register("db.weave.local", "db", addr.Addr()))

		// expect waits for a state of b, and checks that the state lasts.
		expect := func(state presence.State, limit time.Duration) {
			t.Helper()
			awaitState(t, a.router.Presence(), b.name, state, limit)
			reached := a.router.Presence().Of(b.name)

			time.Sleep(10 * time.Second)
			require.Equal(t, reached.Since, a.router.Presence().Of(b.name).Since, state)
			_, resolves := a.names.Lookup("db.weave.local")
			require.Equal(t, state != presence.Gone, resolves, state)
		}
		expect(presence.Present, 5*time.Second)

		// Traffic opens a direct path, which outlives the hub.
		for range 10 {
			a.sendTo(b)
			b.sendTo(a)
			time.Sleep(time.Second)
		}
		hub.stop()
		expect(presence.Detached, 5*time.Second)

		// A connection brings a tunnel between the kernels, which outlives the daemon.
		u.tcp.Heal(addrOf(2), addrOf(3))
		expect(presence.Present, time.Minute)
		b.stop()
		expect(presence.Forwarding, time.Second)

		expect(presence.Suspect, fastdp.DefaultHold)

		require.NotZero(t, must(a.addrs.TakeOver(t.Context(), b.name)))
		expect(presence.Gone, time.Second)
	})
}

func TestPresenceWithoutSwitchFollowsMembership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		a, b := must(mesh.New(meshConfig(network, 1))), must(mesh.New(meshConfig(network, 2)))
		runParts(t, a.Run, b.Run)
		time.Sleep(10 * time.Second)

		tracker := a.Presence() // the router is running already
		require.Same(t, tracker, a.Presence())
		require.Equal(t, presence.Present, tracker.Of(1).State)
		require.Equal(t, presence.Present, tracker.Of(2).State)
		require.Equal(t, presence.Suspect, tracker.Of(3).State)

		network.Cut(addrOf(1), addrOf(2))
		awaitState(t, tracker, 2, presence.Suspect, 6*time.Second)
		require.Len(t, a.Members(), 2, "the connection has not timed out yet")

		network.Heal(addrOf(1), addrOf(2))
		awaitState(t, tracker, 2, presence.Present, 10*time.Second)

		a.SetRevoked([]peer.Identity{{Name: 2}})
		awaitState(t, tracker, 2, presence.Gone, 10*time.Second)
	})
}

// A wrappedBus hides the optional methods of a router.
type wrappedBus struct{ gossip.Bus }

func TestPartsTakePresenceFromTheirBus(t *testing.T) {
	for name, busOf := range map[string]func(*mesh.Router) gossip.Bus{
		"router":  func(r *mesh.Router) gossip.Bus { return r },
		"wrapper": func(r *mesh.Router) gossip.Bus { return wrappedBus{r} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const service = "web.weave.local"
				wires := meshtest.NewNetwork(time.Millisecond)
				universe := netip.MustParsePrefix("10.32.0.0/12")

				start := func(name peer.Name) (*mesh.Router, *dns.Table, *network.Registry, netip.Addr) {
					router := must(mesh.New(meshConfig(wires, name)))
					bus := busOf(router)
					addrs := must(ipam.New(ipam.Config{Bus: bus, Universe: universe, Bootstrap: ipam.Seed(1, 2), Store: new(ipam.MemStore)}))
					networks := must(network.New(network.Config{Bus: bus, IPAM: addrs}))
					names := must(dns.New(dns.Config{Bus: bus}))
					runParts(t, router.Run, addrs.Run, networks.Run, names.Run)

					addr := must(addrs.Allocate(t.Context(), "web", netip.Prefix{}))
					require.NoError(t, names.Register(service, "web", addr.Addr()))
					networks.SetBackends([]network.Backend{{Service: service, Addr: addr}})
					return router, names, networks, addr.Addr()
				}
				router, names, networks, local := start(1)
				start(2)
				time.Sleep(20 * time.Second)

				resolved, _ := names.Lookup(service)
				require.Len(t, resolved, 2)
				require.Len(t, networks.Services()[0].Backends, 2)

				wires.Cut(addrOf(1), addrOf(2))
				time.Sleep(10 * time.Second)
				require.Len(t, router.Members(), 2, "the connection has not timed out yet")

				resolved, _ = names.Lookup(service)
				require.Equal(t, []netip.Addr{local}, resolved)
				require.Equal(t, []netip.Addr{local}, networks.Services()[0].Backends)
			})
		})
	}
}
