package driver

import (
	"context"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// TestLostReplies checks that flow table and kernel agree again after replies were lost, so that it is unknown which requests
// took effect.
func TestLostReplies(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep = time.Second })
		r.Mesh()
		for i := range 4 {
			dp, port := r.Index(), r.Number("a")
			r.Kernel.LoseReplies(i + 1)
			r.MissAt(dp, port, testbed.All, overlay.MAC{2, 0, 0, 0, 5, byte(i)})
			time.Sleep(5 * time.Second)
			r.Settle()
			r.consistent()
		}
		require.NotZero(t, r.Status().Counts["replies_lost"])
		r.Kernel.SendStale(3)
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.Here1})
	})
}

// TestLostUpcalls overflows a socket: lost upcalls are counted, and the next one is handled.
func TestLostUpcalls(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.ODP.ReceiveBuffer = time.Second, 4096 })
		r.Mesh()
		lost := 0
		for lost < 5 {
			if !r.Miss("a", testbed.All, testbed.Here1) {
				lost++
			}
		}
		time.Sleep(2 * time.Second)
		r.Settle()
		require.EqualValues(t, lost, r.Status().Kernel.Lost)
		require.NotZero(t, r.Status().Counts["misses_lost_bursts"])
		require.True(t, r.Miss("b", testbed.All, testbed.Here2))
		r.Settle()
		require.Contains(t, r.consistent(), translate.FlowKey{Kind: translate.KindSource, Port: r.Number("b"), MAC: testbed.Here2})
	})
}

// TestHandlerSocketFails checks that a handler opens a new socket when its socket fails.
func TestHandlerSocketFails(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		pid := r.UpcallPIDs("a")[0]
		for _, s := range r.Sockets() {
			if s.Port() == pid {
				require.NoError(t, s.Close())
			}
		}
		require.False(t, r.Miss("a", testbed.All, testbed.Here1))
		time.Sleep(time.Second)
		r.Settle()
		require.EqualValues(t, 1, r.Status().Counts["reader_restarts"])
		require.True(t, r.Miss("a", testbed.All, testbed.Here1))
		r.Settle()
		require.Len(t, r.consistent(), 2)
	})
}

// TestHandlerStuck checks that a handler that does not return is replaced.
func TestHandlerStuck(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Handlers = time.Second, 1 })
		r.Mesh()
		free := make(chan struct{})
		r.OnSend(func() { <-free })
		dp, port := r.Index(), r.Number("a")
		pid := r.UpcallPIDs("a")
		r.MissAt(dp, port, testbed.All, testbed.Here1)
		time.Sleep(handlerStuck + 2*time.Second)
		r.Settle()
		require.EqualValues(t, 1, r.Status().Counts["readers_stuck"])
		require.NotEqual(t, pid, r.UpcallPIDs("a"))
		require.Len(t, r.Status().Readers, 2)
		require.True(t, r.Miss("a", testbed.All, testbed.Here2))
		r.Settle()
		require.Contains(t, r.Flows(), translate.FlowKey{Kind: translate.KindSource, Port: port, MAC: testbed.Here2})
		close(free)
		time.Sleep(3 * time.Second)
		r.Settle()
		r.consistent()
	})
}

// TestDatapathDeleted checks that a datapath that another program deletes is created again with its ports.
func TestDatapathDeleted(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		old := r.Index()
		require.NoError(t, r.Conn.DeleteDatapath(t.Context(), old))
		r.Settle()
		require.False(t, r.Status().Running)
		require.NotEmpty(t, r.Status().Problem)
		time.Sleep(2 * time.Second)
		r.Settle()
		require.True(t, r.Status().Running)
		require.NotEqual(t, old, r.Index())
		require.Empty(t, r.consistent())
		require.True(t, r.Miss("a", testbed.All, testbed.Here1))
		r.Settle()
		require.Len(t, r.consistent(), 2)
		require.EqualValues(t, 1, r.Status().Counts["restarts"])
	})
}

// TestPortsDeleted checks that ports that another program deletes are created again, and that no flow leads to the old ones.
func TestPortsDeleted(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Miss("b", testbed.All, testbed.Here2)
		r.Settle()
		for _, name := range []string{"vxlan-6784", "b"} {
			number := r.Number(name)
			require.NoError(t, r.Conn.DeleteVport(t.Context(), r.Index(), number))
			r.Settle()
			require.NotZero(t, r.Number(name), "it is back")
			r.consistent()
		}
		require.NoError(t, r.RemovePort(t.Context(), "b"))
		r.Settle()
		_, err := r.Conn.Vport(t.Context(), "b")
		require.ErrorIs(t, err, os.ErrNotExist)
		require.NoError(t, r.RemovePort(t.Context(), "b"))
		for k, steps := range r.consistent() {
			require.NotContains(t, steps, testbed.ToPort(2), "%+v", k)
		}
		require.ErrorContains(t, r.AddPort(t.Context(), "datapath"), "cannot be a local port")
	})
}

// TestChangesByOtherPrograms checks that flows that another program adds, changes or deletes are repaired.
func TestChangesByOtherPrograms(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep = time.Second })
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		k := translate.FlowKey{Kind: translate.KindFromPort, Port: r.Number("a"), MAC: testbed.All, Proto: testbed.Proto}
		before := r.consistent()
		require.NoError(t, r.Conn.ModifyFlow(t.Context(), r.Index(), odp.Flow{UFID: k.UFID(), Match: k.Match()}))
		foreign := odp.Flow{UFID: "0123456789abcdef", Match: odp.Match{odp.Exact(odp.InPort(8))}}
		require.NoError(t, r.Conn.PutFlow(t.Context(), r.Index(), foreign))
		time.Sleep((fullSweepEvery + 1) * time.Second)
		r.Settle()
		require.Equal(t, before, r.consistent())
		_, err := r.Conn.DeleteFlow(t.Context(), r.Index(), odp.Flow{UFID: k.UFID()})
		require.NoError(t, err)
		time.Sleep(4 * time.Second)
		r.Settle()
		r.consistent()
		_, err = r.Conn.SetFeatures(t.Context(), r.Index(), odp.Unaligned, nil)
		require.NoError(t, err)
		r.Settle()
		require.True(t, r.Miss("a", testbed.All, testbed.Here1), "its features were put right")
		r.Settle()
		require.Equal(t, before, r.consistent())
	})
}

// TestRemoveTunnels checks that RemoveTunnels removes tunnels and flows, and keeps other ports.
func TestRemoveTunnels(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		require.NotEmpty(t, r.consistent())
		r.stop()
		udp, err := TunnelPorts(t.Context(), r.Conn, r.Index())
		require.NoError(t, err)
		require.Equal(t, []uint16{6784}, udp)
		require.NoError(t, RemoveTunnels(t.Context(), r.Conn, r.Index()))
		require.Empty(t, r.Flows())
		require.NotZero(t, r.Number("a"))
		udp, err = TunnelPorts(t.Context(), r.Conn, r.Index())
		require.NoError(t, err)
		require.Empty(t, udp)
	})
}

// TestUnusedTunnels checks that a tunnel port without links is removed after the hold time, and created again for a new link.
func TestUnusedTunnels(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		r.start(func(c *Config) { c.Sweep, c.Retention.Hold = time.Second, 10*time.Second })
		r.Mesh()
		udp := func() []uint16 {
			ports, err := TunnelPorts(t.Context(), r.Conn, r.Index())
			require.NoError(t, err)
			return ports
		}
		at := netip.AddrPortFrom(netip.MustParseAddr("10.0.0.3"), 7783)
		for range 2 {
			b, err := r.Switch.Prepare(overlay.Params{
				Self: testbed.Self, Remote: testbed.NameC, Local: testbed.AddrPort(testbed.SelfAddr), RemoteAddr: at, Outbound: true,
				ConnUID: uint64(testbed.NameC), Features: map[string]string{vswitch.FeatureKey: "fastdp"},
			}, func(byte, []byte) error { return nil }, func(overlay.Event) {})
			require.NoError(t, err)
			b.Confirm()
			r.Settle()
			require.Equal(t, []uint16{6784, 7784}, udp())
			b.Close()
			time.Sleep(9 * time.Second)
			require.Len(t, udp(), 2)
			time.Sleep(4 * time.Second)
			r.Settle()
			require.Equal(t, []uint16{6784}, udp())
			require.Len(t, r.translator.Ports.Load().ByNumber, 4)
			r.consistent()
		}
	})
}

// TestStatisticsOlderThanMove checks that packets that a flow counted before its station moved do not move the station back.
func TestStatisticsOlderThanMove(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.MissFromB(translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), testbed.All, testbed.AtB)
		r.Settle()
		k := translate.FlowKey{Kind: translate.KindTunnelSource, Port: r.Number("vxlan-6784"), MAC: testbed.AtB, VNI: translate.NewVNI(testbed.ID(testbed.NameB), testbed.ID(testbed.Self)), Outer: testbed.FromB}
		require.True(t, r.Kernel.Hit(r.Index(), k.UFID(), 100))
		v := newRevalidator(&r.state, r.kernel.Load())
		r.Forwarder.LearnRemote(time.Now(), testbed.AtB, testbed.NameC)
		f := odp.Flow{UFID: k.UFID(), Stats: odp.FlowStats{Packets: 5, Bytes: 500}}
		v.sweepOne(k, f, 1, false, time.Now()) // listed before
		at, _ := r.Forwarder.Station(testbed.AtB)
		require.Equal(t, testbed.NameC, at)

		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		k = translate.FlowKey{Kind: translate.KindSource, Port: r.Number("a"), MAC: testbed.Here1}
		r.translator.FDB.Learn(testbed.Here1, r.Number("b"), time.Now())
		f.UFID = k.UFID()
		v.sweepOne(k, f, 1, false, time.Now())
		port, _ := r.translator.FDB.Port(testbed.Here1)
		require.Equal(t, r.Number("b"), port)
	})
}

// TestLossesBeforeStart checks that upcalls that were lost before this run do not count.
func TestLossesBeforeStart(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.stop()
		dp, port := r.Index(), r.Number("a")
		require.False(t, r.MissAt(dp, port, testbed.All, testbed.Here1))
		r.start(func(c *Config) { c.Sweep = time.Second })
		time.Sleep(3 * time.Second)
		r.Settle()
		require.EqualValues(t, 1, r.Status().Kernel.Lost)
		require.Zero(t, r.Status().Counts["misses_lost_bursts"])
	})
}

// TestPortNumberReused checks that a port does not inherit the flows of the port that had its number before a restart.
func TestPortNumberReused(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		r.Mesh()
		r.Miss("a", testbed.All, testbed.Here1)
		r.Settle()
		port := r.Number("a")
		k := translate.FlowKey{Kind: translate.KindSource, Port: port, MAC: testbed.Here1}
		require.Contains(t, r.consistent(), k)
		r.ports.want("a", false)
		for _, s := range r.Sockets() {
			require.NoError(t, s.Close())
		}
		r.Settle()
		require.False(t, r.Status().Running)
		require.NoError(t, r.Conn.DeleteVport(t.Context(), r.Index(), port))
		_, err := r.Conn.CreateVport(t.Context(), r.Index(), odp.VportSpec{Name: "c", Type: odp.Netdev, Number: port})
		require.NoError(t, err)
		time.Sleep(3 * time.Second)
		r.Settle()
		require.True(t, r.Status().Running)
		require.NotContains(t, r.consistent(), k)
	})
}

// TestSetUpIsRetried loses the responses to each request of the initial setup in turn.
func TestSetUpIsRetried(t *testing.T) {
	for lost := 0; ; lost++ {
		var sent atomic.Int32
		synctest.Test(t, func(t *testing.T) {
			r := testbed.NewRig(t)
			defer r.Conn.Close()

			var d *Driver
			c := testConfig()
			c.ODP = r.ODP()
			c.ODP.Dial = func(o odp.SocketOptions) (odp.Socket, error) {
				s, err := r.Dial(o)
				return sendHook{s, func() {
					if d.running.Load() == nil && int(sent.Add(1)) == lost+1 {
						r.Kernel.LoseReplies(1)
					}
				}}, err
			}

			d = New(c)
			r.Forwarder = c.Forwarder
			defer r.Start(keptDriver{d}, testbed.Tunnels{Owner: d})()

			time.Sleep(5 * time.Second)
			require.True(t, d.Status().Running, "request %d", lost)
		})
		if t.Failed() || int(sent.Load()) <= lost {
			return
		}
	}
}

func TestSetUpGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := testbed.NewRig(t)
		defer r.Conn.Close()

		c := testConfig()
		c.ODP = r.ODP()
		c.ODP.Dial = func(o odp.SocketOptions) (odp.Socket, error) {
			s, err := r.Dial(o)
			return sendHook{s, func() { r.Kernel.LoseReplies(1) }}, err
		}

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		require.Error(t, New(c).Run(ctx))
	})
}

// sendHook is a socket that calls a function before it sends.
type sendHook struct {
	odp.Socket
	before func()
}

func (s sendHook) Send(messages []byte) error {
	s.before()
	return s.Socket.Send(messages)
}
