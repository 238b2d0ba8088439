package driver

import (
	"maps"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
)

var addrC = netip.MustParseAddr("10.0.0.3")

// recordedTunnels is an overlay of tunnels that records the peers to which user space sends frames.
type recordedTunnels struct {
	testbed.Tunnels

	mu sync.Mutex
	to []peer.Name
}

func (o *recordedTunnels) Prepare(p overlay.Params) (overlay.Link, error) {
	l, err := o.Tunnels.Prepare(p)
	if err != nil {
		return nil, err
	}
	return recordedLink{l.(translate.TunnelLink), o}, nil
}

func (o *recordedTunnels) sent() []peer.Name {
	synctest.Wait()
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.to
}

type recordedLink struct {
	translate.TunnelLink
	overlay *recordedTunnels
}

func (l recordedLink) Send(frames []overlay.Frame) {
	l.overlay.mu.Lock()
	defer l.overlay.mu.Unlock()
	for _, f := range frames {
		l.overlay.to = append(l.overlay.to, f.Dst)
	}
}

// restartRecording restarts the driver with recordedTunnels.
func (r *bench) restartRecording() *recordedTunnels {
	r.stop()

	c := testConfig()
	c.ODP = r.ODP()
	r.Forwarder = c.Forwarder
	r.Driver = New(c)

	tunnels := &recordedTunnels{Tunnels: testbed.Tunnels{Owner: r.Driver}}
	r.stop = r.Start(r.Driver, tunnels)
	return tunnels
}

// reconnect replaces the connection to a peer. Unlike Connect, it gives the driver no time to react.
func (r *bench) reconnect(name peer.Name, at netip.Addr, offer string) {
	params := testbed.Params(name, testbed.AddrPort(at), offer)
	params.ConnUID += 1 << 48

	b, err := r.Switch.Prepare(params, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(r.T, err)
	b.Confirm()
	r.T.Cleanup(b.Close)
}

// inject applies the kernel's flows to a frame, and waits until its upcalls have been handled.
func (r *bench) inject(port string, dst, src overlay.MAC, metadata ...odp.Key) (outputs []string) {
	result, err := r.Kernel.Inject(port, testbed.Frame(dst, src), metadata...)
	require.NoError(r.T, err)
	synctest.Wait()

	for _, out := range result.Outputs {
		outputs = append(outputs, out.Port)
	}
	return outputs
}

// fromB returns the outer header of B's frames to a short ID.
func fromB(to peer.ShortID) odp.Tunnel {
	vni := translate.NewVNI(testbed.ID(testbed.NameB), to)
	return odp.Tunnel{ID: uint64(vni), Src: testbed.AddrB, Dst: testbed.SelfAddr, TTL: 64, Flags: odp.TunnelKey}
}

// C gets a tunnel while a flow still passes the frames for C to user space.
func TestUpcallFollowsItsHopIntoTunnel(t *testing.T) {
	for name, send := range map[string]func(*bench){
		"unicast":       func(r *bench) { r.inject("a", testbed.AtC, testbed.Here1) },
		"flood":         func(r *bench) { r.inject("a", testbed.All, testbed.Here1) },
		"relayed flood": func(r *bench) { r.inject("vxlan-6784", testbed.All, testbed.AtB, fromB(testbed.ID(testbed.Self))) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *bench) {
				tunnels := r.restartRecording()
				r.Mesh()
				r.Connect(testbed.NameC, addrC, "sleeve")
				r.Forwarder.LearnRemote(time.Now(), testbed.AtC, testbed.NameC)
				send(r)
				r.Settle()
				require.Empty(t, tunnels.sent())

				r.reconnect(testbed.NameC, addrC, "fastdp")
				send(r)
				require.Equal(t, []peer.Name{testbed.NameC}, tunnels.sent())

				r.Settle()
				send(r)
				require.Len(t, tunnels.sent(), 1, "the kernel has taken over")
			})
		})
	}
}

func TestFloodLeavesUserPortWhileItDrains(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.restartWithUserPort()
		r.Mesh()
		r.Connect(testbed.NameC, addrC, "sleeve")
		r.inject("a", testbed.All, testbed.Here1)
		r.Settle()

		check := func(claimed floodsplit.Hops, outputs ...string) {
			t.Helper()
			hops, _ := r.floods().Lookup(testbed.All)
			require.Equal(t, claimed, hops)
			require.ElementsMatch(t, outputs, r.inject("a", testbed.All, testbed.Here1))
		}
		check(floodsplit.NewHops(testbed.NameC), "b", "user", "vxlan-6784")

		// The port may still hold frames that B has received through its tunnel.
		r.reconnect(testbed.NameB, testbed.AddrB, "sleeve")
		r.Settle()
		upcalls := r.count.foreign.Load()
		outputs := r.inject("a", testbed.All, testbed.Here1)
		require.NotContains(t, outputs, "user")
		require.Equal(t, upcalls+1, r.count.foreign.Load())
		check(floodsplit.NewHops(testbed.NameC), outputs...)

		time.Sleep(floodsplit.DrainTime + expiryInterval)
		r.Settle()
		check(floodsplit.NewHops(testbed.NameB, testbed.NameC), append(outputs, "user")...)
	})
}

func TestFlowWithHopsIsAdopted(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Connect(testbed.NameC, addrC, "sleeve")
		r.inject("a", testbed.All, testbed.Here1)
		r.Settle()

		k := translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.All, Proto: testbed.Proto}
		want := translate.Action{Kind: translate.Userspace, Port: r.translator.UpcallPID.Load(), Hops: floodsplit.NewHops(testbed.NameC)}
		require.Contains(t, r.Flows()[k], want)

		r.stop()
		r.start(nil)
		require.Zero(t, r.count.flowsOrphaned.Load())
		require.Contains(t, r.Flows()[k], want)
	})
}

// B keeps using the former short ID of a restarted peer until the mesh has told it the new ID.
func TestFormerShortIDIsAccepted(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		former := testbed.ID(testbed.Self)
		receive := func(dst overlay.MAC) []string { return r.inject("vxlan-6784", dst, testbed.AtB, fromB(former)) }
		renumber := func(ids map[peer.Name]peer.ShortID) {
			routes := testbed.Routes()
			maps.Copy(routes.IDs, ids)
			r.Forwarder.SetRoutes(routes)
			r.Settle()
		}

		r.Mesh()
		r.inject("a", testbed.All, testbed.Here1)
		receive(testbed.Here1)
		receive(testbed.All)

		r.stop()
		r.start(nil)
		renumber(map[peer.Name]peer.ShortID{testbed.Self: 0x777})
		require.Equal(t, []string{"a"}, receive(testbed.Here1))
		require.Equal(t, []string{"a", "b"}, receive(testbed.All))

		renumber(map[peer.Name]peer.ShortID{testbed.Self: 0x777, testbed.NameC: former})
		require.Empty(t, receive(testbed.Here1), "the frames are for C now")
	})
}
