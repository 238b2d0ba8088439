package driver

import (
	"maps"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// TestMiss checks that an upcall installs the flows for the source and for the destination of a frame, and forwards it.
func TestMiss(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		seen := len(r.Kernel.Executed())
		require.True(t, r.Miss("a", testbed.All, testbed.Here1))
		r.Settle()
		flows := r.consistent()
		require.Len(t, flows, 2)
		a, b := r.Number("a"), r.Number("b")
		require.Equal(t, []translate.Action{{Kind: translate.Recirc, Port: translate.StageLocal}}, flows[translate.FlowKey{Kind: translate.KindSource, Port: a, MAC: testbed.Here1}])
		want := []translate.Action{testbed.ToPort(b), r.ToTunnel(translate.NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameB)))}
		require.True(t, translate.SameActions(want, flows[translate.FlowKey{Kind: translate.KindFromPort, Port: a, MAC: testbed.All, Proto: testbed.Proto}]), "%+v", flows)
		got := r.Executed(&seen)
		require.Len(t, got, 1)
		require.True(t, translate.SameActions(want, got[0]))
		at, known := r.Forwarder.Station(testbed.Here1)
		require.True(t, known)
		require.Equal(t, testbed.Self, at)

		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Settle()
		require.Equal(t, [][]translate.Action{{testbed.ToPort(a)}}, r.Executed(&seen))
		flows = r.consistent()
		require.Equal(t, []translate.Action{testbed.ToPort(a)}, flows[translate.FlowKey{Kind: translate.KindDeliver, MAC: testbed.Here1}])
		require.Len(t, flows, 4)
		require.EqualValues(t, 2, r.Status().Counts["misses"])
		require.Equal(t, map[string]int{"source": 1, "from_port": 1, "arrive": 1, "deliver": 1}, r.Status().Flows)
	})
}

// TestUnrelatedChange checks that a change replaces only the flows that it concerns, and keeps their statistics.
func TestUnrelatedChange(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Connect(testbed.NameC, netip.MustParseAddr("10.0.0.3"), "sleeve")
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		r.Forwarder.LearnRemote(time.Now(), testbed.AtD, testbed.NameD)
		for _, dst := range []overlay.MAC{testbed.All, testbed.AtB, testbed.AtD} {
			r.Miss("a", dst, testbed.Here1)
		}
		r.Settle()
		before := r.consistent()
		toD := translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtD}
		require.Contains(t, before, toD)
		for range 5 {
			require.True(t, r.Kernel.Hit(r.Index(), toD.UFID(), 100))
		}
		requests := r.Kernel.Requests()
		r.Routes.IDs[0x0a00000000ff] = 0x7ff
		r.Routes.Hops[0x0a00000000ff] = testbed.NameC
		r.Forwarder.SetRoutes(r.Routes)
		r.Forwarder.LearnRemote(time.Now(), testbed.Novel, testbed.NameB)
		r.Settle()
		require.Equal(t, requests, r.Kernel.Requests(), "nothing was asked of the kernel")

		r.Routes.Hops[testbed.NameD] = testbed.NameC // by sleeve
		r.Forwarder.SetRoutes(r.Routes)
		r.Settle()
		require.Equal(t, requests+1, r.Kernel.Requests(), "one flow is replaced")
		after := r.consistent()
		require.Equal(t, translate.Userspace, after[toD][0].Kind)
		f, err := r.Conn.GetFlow(t.Context(), r.Index(), odp.Flow{UFID: toD.UFID()})
		require.NoError(t, err)
		require.EqualValues(t, 5, f.Stats.Packets, "its statistics are kept")
	})
}

// TestChangeDuringUpcall changes the place of a station while its flow is being installed.
func TestChangeDuringUpcall(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		r.Settle()
		r.OnSend(func() { r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameD) }) // decided, but not yet told to the kernel
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		flows := r.consistent()
		require.Equal(t, translate.NewVNI(testbed.ID(testbed.Self), testbed.ID(testbed.NameD)), flows[translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}][0].VNI)

		r.OnSend(func() { r.Forwarder.LearnLocal(time.Now().Add(time.Minute), testbed.AtD) })
		r.Forwarder.LearnRemote(time.Now(), testbed.AtD, testbed.NameD)
		r.Miss("a", testbed.AtD, testbed.Here1)
		r.Settle()
		require.NotContains(t, r.consistent(), translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtD}, "it is not at another peer any more")

		r.Forwarder.LearnRemote(time.Now().Add(2*time.Minute), testbed.AtD, testbed.NameD)
		r.Settle()
		r.OnSend(func() { // the flow is removed by others before it is there
			r.Forwarder.LearnLocal(time.Now().Add(4*time.Minute), testbed.AtD)
			time.Sleep(20 * time.Millisecond)
		})
		r.Miss("a", testbed.AtD, testbed.Here1)
		r.Settle()
		time.Sleep(50 * time.Millisecond)
		r.Settle()
		require.NotContains(t, r.consistent(), translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtD})
	})
}

// TestUnknownStation checks that a flow to an unknown station is transient, and is replaced as soon as the station is known.
func TestUnknownStation(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.Novel, testbed.Here1)
		r.Settle()
		flood := translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.Novel}
		require.Contains(t, r.consistent(), flood)
		time.Sleep(2 * time.Second)
		r.Settle()
		require.NotContains(t, r.consistent(), flood)

		r.Miss("a", testbed.Novel, testbed.Here1)
		r.Settle()
		r.Miss("b", testbed.All, testbed.Novel)
		r.Settle()
		require.Equal(t, []translate.Action{testbed.ToPort(r.Number("b"))}, r.consistent()[flood])
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB})
	})
}

// TestReversePathCheck checks that no station is learned from a frame that reaches the neighbour only through us.
func TestReversePathCheck(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameC), testbed.ID(testbed.Self)), testbed.All, testbed.AtC)
		r.Settle()
		_, known := r.Forwarder.Station(testbed.AtC)
		require.False(t, known)
		for k, steps := range r.consistent() {
			require.Equal(t, translate.KindTunnelSource, k.Kind)
			require.Empty(t, steps)
		}
		r.Routes.Floods[testbed.NameC] = nil // the connection between C and us is gone: it comes by B
		r.Routes.Hops[testbed.NameC] = testbed.NameB
		r.Forwarder.SetRoutes(r.Routes)
		r.Settle()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameC), testbed.ID(testbed.Self)), testbed.All, testbed.AtC)
		r.Settle()
		at, _ := r.Forwarder.Station(testbed.AtC)
		require.Equal(t, testbed.NameC, at)
	})
}

// TestPeersWithOneAddress connects two peers with the same address. The VNI tells their frames apart, and closing one link
// does not affect the other.
func TestPeersWithOneAddress(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Routes.Floods = map[peer.Name][]peer.Name{testbed.Self: {testbed.NameC, testbed.NameB}, testbed.NameB: {testbed.NameC}, testbed.NameC: {testbed.NameB}}
		r.Forwarder.SetRoutes(r.Routes)
		c := r.Connect(testbed.NameC, testbed.AddrB, "fastdp sleeve")
		learned := func(from peer.Name, m overlay.MAC) {
			t.Helper()
			r.MissFromB(translate.NewVNI(testbed.ID(from), testbed.ID(testbed.Self)), testbed.All, m)
			r.Settle()
			at, _ := r.Forwarder.Station(m)
			require.Equal(t, from, at)
			k := translate.FlowKey{Kind: translate.KindTunnelSource, Port: r.Number("vxlan-6784"), MAC: m, VNI: translate.NewVNI(testbed.ID(from), testbed.ID(testbed.Self)), Outer: testbed.FromB}
			require.Equal(t, []translate.Action{{Kind: translate.Recirc, Port: translate.StageTunnel}}, r.consistent()[k])
		}
		learned(testbed.NameB, testbed.AtB)
		learned(testbed.NameC, testbed.AtC)
		c.Close()
		r.Settle()
		learned(testbed.NameB, overlay.MAC{2, 0, 0, 0, 2, 2})
	})
}

// TestFrameWithoutLink checks that frames from an address without a link are dropped by transient flows.
func TestFrameWithoutLink(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		b := r.Mesh()
		b.Close()
		r.Settle()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
		r.Settle()
		for k, steps := range r.consistent() {
			require.Equal(t, translate.KindTunnelSource, k.Kind)
			require.Empty(t, steps)
		}
		_, known := r.Forwarder.Station(testbed.AtB)
		require.False(t, known)
		require.Empty(t, r.Kernel.Executed()[len(r.Kernel.Executed()):])
		time.Sleep(2 * time.Second)
		r.Settle()
		require.Empty(t, r.consistent())
	})
}

// TestFrameWithoutSource checks that a frame without a source address gets no flow, since heartbeats would match it.
func TestFrameWithoutSource(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		seen := len(r.Kernel.Executed())
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, overlay.MAC{})
		r.Settle()
		require.Empty(t, r.consistent())
		require.Empty(t, r.Executed(&seen))
	})
}

// TestHold checks that flows to an unreachable peer are kept for the hold time and then removed.
func TestHold(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Idle = time.Second, time.Hour })
		b := r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		before := r.consistent()
		require.Len(t, before, 5)
		b.Close()
		r.Forwarder.SetRoutes(overlaytest.Routes{})
		r.Forwarder.ForgetPeer(testbed.NameB)
		time.Sleep(testConfig().Retention.Hold - time.Second)
		r.Settle()
		require.Equal(t, before, r.consistent(), "as it was")
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		b = r.Mesh()
		time.Sleep(20 * time.Second)
		r.Settle()
		require.Equal(t, before, r.consistent(), "it came back")
		r.Forwarder.SetRoutes(overlaytest.Routes{})
		b.Close()
		time.Sleep(testConfig().Retention.Hold + 2*time.Second)
		r.Settle()
		after := r.consistent()
		require.NotContains(t, after, translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB})
		require.Equal(t, []translate.Action{testbed.ToPort(r.Number("b"))}, after[translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.All, Proto: testbed.Proto}])
	})
}

// A peer has left and returned. Its frames cause no upcall, because their flow has been held.
func TestResponseToReturnedPeerIsNotFlooded(t *testing.T) {
	for _, sendsMeanwhile := range []bool{false, true} {
		bubble(t, func(t *testing.T, r *bench) {
			b := r.Mesh()
			r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
			r.Settle()

			b.Close()
			r.Forwarder.SetRoutes(overlaytest.Routes{})
			r.Forwarder.ForgetPeer(testbed.NameB)
			r.Settle()
			if sendsMeanwhile { // the flow that floods the frame prevents further upcalls
				r.Miss("a", testbed.AtB, testbed.Here1)
				r.Settle()
			}

			r.Mesh()
			r.Settle()
			r.inject("a", testbed.AtB, testbed.Here1)
			r.Settle()
			require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB})
		})
	}
}

// A new container sends to a host whose daemon is down.
func TestFirstFrameFollowsHeldFlow(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		b := r.Mesh()
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		toB := translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}
		tunnel := r.consistent()[toB]
		require.NotEmpty(t, tunnel)

		b.Close()
		r.Forwarder.SetRoutes(overlaytest.Routes{})
		r.Forwarder.ForgetPeer(testbed.NameB)
		r.Settle()
		var seen int
		r.Executed(&seen)

		r.Miss("b", testbed.AtB, testbed.Here2)
		r.Settle()
		require.Equal(t, tunnel, r.consistent()[toB])
		require.Equal(t, [][]translate.Action{tunnel}, r.Executed(&seen))
	})
}

// TestNewShortID checks that flows to a peer do not stay when it returns with another short ID, as Weave Net does: it would drop the
// frames until it has sent some itself.
func TestNewShortID(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		b := r.Mesh()
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		before := r.consistent()
		toB := translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}
		require.Contains(t, before, toB)
		b.Close()
		r.Forwarder.SetRoutes(overlaytest.Routes{})
		r.Forwarder.ForgetPeer(testbed.NameB)
		r.Settle()
		require.Equal(t, before, r.consistent())

		changed := testbed.Routes()
		changed.IDs[testbed.NameB] = 77
		r.Forwarder.SetRoutes(changed)
		r.Settle()
		require.NotContains(t, r.consistent(), toB)
	})
}

// TestAdoptedOldShortID checks that flows of a previous run follow a peer that has changed its short ID in the meantime.
func TestAdoptedOldShortID(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		r.stop()
		r.start(func(c *Config) { c.Sweep = time.Second })
		changed := testbed.Routes()
		changed.IDs[testbed.NameB] = 77
		r.Forwarder.SetRoutes(changed)
		r.Connect(testbed.NameB, testbed.AddrB, "fastdp sleeve")
		r.MissFromB(translate.NewVNI(77, testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Settle()
		toB := r.consistent()[translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtB}]
		require.Contains(t, toB, r.ToTunnel(translate.NewVNI(testbed.ID(testbed.Self), 77)))
	})
}

// TestPeerEnds checks that flows to a peer whose daemon ends stay as they are. Until the other peers have noticed that too, there seems
// to be a way through them.
func TestPeerEnds(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Idle = time.Second, time.Hour })
		r.Mesh()
		through := r.Routes // D is behind B
		direct := testbed.Routes()
		direct.Hops[testbed.NameD] = testbed.NameD
		direct.Floods[testbed.Self] = []peer.Name{testbed.NameB, testbed.NameD}
		connect := func() *vswitch.Bundle {
			d := r.Connect(testbed.NameD, netip.MustParseAddr("10.0.0.4"), "fastdp")
			r.Forwarder.SetRoutes(direct)
			return d
		}
		d := connect()
		r.Forwarder.LearnRemote(time.Now(), testbed.AtD, testbed.NameD)
		r.Miss("a", testbed.AtD, testbed.Here1)
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		before := r.consistent()
		toD := translate.FlowKey{Kind: translate.KindToPeer, MAC: testbed.AtD}
		require.Len(t, before[toD], 1)
		both := maps.Clone(before)
		both[toD] = []translate.Action{before[toD][0], r.ToTunnel(before[toD][0].VNI)}

		r.Forwarder.SetRoutes(through)
		r.Settle()
		require.Equal(t, both, r.consistent(), "the other peers still have connections to it")
		d.Close()
		r.Settle()
		require.Equal(t, both, r.consistent())
		gone := testbed.Routes()
		delete(gone.Hops, testbed.NameD)
		r.Forwarder.SetRoutes(gone)
		time.Sleep(20 * time.Second)
		r.Settle()
		require.Equal(t, before, r.consistent(), "the others have lost it too")

		d = connect()
		r.Settle()
		require.Equal(t, before, r.consistent(), "it came back")
		d.Close() // in a large mesh the routes change later
		r.Settle()
		require.Equal(t, before, r.consistent())
		r.Forwarder.SetRoutes(through)
		time.Sleep(10 * time.Second)
		r.Settle()
		after := r.consistent()
		require.Equal(t, []translate.Action{r.ToTunnel(before[toD][0].VNI)}, after[toD], "only the connection has ended")
		all := translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.All, Proto: testbed.Proto}
		require.Len(t, after[all], len(before[all])-1)
	})
}

// TestAdopt checks that a new run keeps the flows of the previous one, learns from them, and removes unknown ones.
func TestAdopt(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		for _, dst := range []overlay.MAC{testbed.AtB, testbed.All} {
			r.Miss("a", dst, testbed.Here1)
		}
		r.Settle()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.Here1, testbed.AtB)
		r.Settle()
		time.Sleep(1100 * time.Millisecond) // the end of what is short
		r.Settle()
		before := r.consistent()
		require.Len(t, before, 5)
		r.stop()
		ctx := t.Context()
		require.NoError(t, r.Conn.PutFlow(ctx, r.Index(), odp.Flow{Match: odp.Match{odp.Exact(odp.InPort(9))}, Actions: []odp.Action{odp.Output(1)}}))
		foreign := odp.Flow{UFID: "0123456789abcdef", Match: odp.Match{odp.Exact(odp.InPort(8))}}
		require.NoError(t, r.Conn.PutFlow(ctx, r.Index(), foreign))

		r.start(func(c *Config) { c.Sweep, c.Retention.Hold = time.Second, 10*time.Second })
		require.Equal(t, before, r.consistent(), "before the mesh is back")
		require.EqualValues(t, 5, r.Status().Counts["flows_adopted"])
		require.EqualValues(t, 2, r.Status().Counts["flows_orphaned"])
		time.Sleep(5 * time.Second)
		r.Settle()
		require.Equal(t, before, r.consistent())
		r.Mesh()
		at, _ := r.Forwarder.Station(testbed.AtB)
		require.Equal(t, testbed.NameB, at, "learned from the flows")
		at, _ = r.Forwarder.Station(testbed.Here1)
		require.Equal(t, testbed.Self, at)
		time.Sleep(20 * time.Second) // the hold is over, and no heartbeat is overdue yet
		r.Settle()
		require.Equal(t, before, r.consistent())
	})
}

// TestAdoptWithoutMesh checks that adopted flows to other peers are removed if the mesh does not come back.
func TestAdoptWithoutMesh(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
		r.Miss("a", testbed.AtB, testbed.Here1)
		r.Settle()
		require.Len(t, r.consistent(), 4)
		r.stop()
		r.start(func(c *Config) { c.Sweep = time.Second })
		time.Sleep(testConfig().Retention.Hold + 20*time.Second)
		r.Settle()
		for k := range r.consistent() {
			require.Equal(t, translate.KindSource, k.Kind)
		}
	})
}

// TestSweep checks that stations stay known while their flows are used, and that idle flows are removed.
func TestSweep(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Idle = time.Second, time.Minute })
		b := r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		used := translate.FlowKey{Kind: translate.KindTunnelSource, Port: r.Number("vxlan-6784"), MAC: testbed.AtB, VNI: translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), Outer: testbed.FromB}
		require.Contains(t, r.consistent(), used)
		for range 30 {
			require.True(t, r.Kernel.Hit(r.Index(), used.UFID(), 100))
			time.Sleep(30 * time.Second)
			r.Forwarder.Expire(time.Now())
		}
		r.Settle()
		require.Equal(t, map[string]int{"arrive": 1}, r.Status().Flows)
		_, known := r.Forwarder.Station(testbed.AtB)
		require.True(t, known)
		_, known = r.Forwarder.Station(testbed.Here1)
		require.False(t, known)
		require.EqualValues(t, 30, b.Statuses()[0].Received.Frames)
		require.EqualValues(t, 3000, b.Statuses()[0].Received.Bytes)
	})
}

// TestRunFails checks that Run returns the error of a kernel that cannot be reached, and can be called once.
func TestRunFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig()
		c.ODP.Dial = func(odp.SocketOptions) (odp.Socket, error) {
			return nil, os.ErrPermission
		}
		d := New(c)
		require.ErrorIs(t, d.Run(t.Context()), os.ErrPermission)
		require.ErrorIs(t, d.Run(t.Context()), errRunTwice)
	})
}
