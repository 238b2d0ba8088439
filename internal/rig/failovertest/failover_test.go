package failovertest

import (
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func between(from, to int) bool { return from+to == 3 } // hosts 1 and 2

// TestFailover measures the longest gap in a 20 ms ping from host 1 to host 2 after a fault. The
// failover benchmark runs the same scenarios on real hosts.
func TestFailover(t *testing.T) {
	const target = 750 * time.Millisecond
	for _, s := range []struct {
		name    string
		relayed bool // via host 3, with host 4 as a second relay
		size    int
		limit   time.Duration
		fault   func(c *cluster)
		state   string // of the connection from host 1 to host 2 afterwards
	}{
		{"no-fault", false, 84, 25 * time.Millisecond, func(*cluster) {}, "established"},
		{"stopped-relay", true, 84, 50 * time.Millisecond, func(c *cluster) { c.hosts[3].stop() }, ""},
		{"relay-off", true, 84, target, func(c *cluster) { c.isolate(3) }, ""},
		{"frozen-relay", true, 84, target, func(c *cluster) { // its kernel still acknowledges TCP
			c.dropUDP(func(from, to int) bool { return from == 3 || to == 3 })
		}, ""},
		{"blackhole-udp", false, 84, target, func(c *cluster) { c.dropUDP(between) }, "relayed"},
		{"blackhole-all", false, 84, target, func(c *cluster) {
			c.dropUDP(between)
			c.tcp.Cut(uplink(0, 1), uplink(0, 2))
		}, "relayed"},
		{"blackhole-one-way", false, 84, target, func(c *cluster) {
			c.dropUDP(func(from, to int) bool { return from == 1 && to == 2 })
		}, "relayed"},
		{"link-lost", false, 84, target, func(c *cluster) { // the routing table keeps selecting the dead uplink
			c.change(func() {
				c.drop = func(from, to netip.Addr, _ int) bool { return from == uplink(0, 2) || to == uplink(0, 2) }
			})
		}, "established"},
		{"address-change", false, 84, target, func(c *cluster) { c.setAddrs(2, uplink(7, 2)) }, "established"},
		{"mtu-1300", false, 1376, 3 * time.Second, func(c *cluster) {
			c.change(func() { c.drop = func(_, _ netip.Addr, size int) bool { return size > 1300 } })
		}, "established"},
		{"partition-10s", false, 84, 25 * time.Millisecond, func(c *cluster) {
			defer c.isolate(2)()
			time.Sleep(10 * time.Second)
		}, "established"},
		{"partition-90s", false, 84, target, func(c *cluster) {
			defer c.isolate(2)()
			time.Sleep(90 * time.Second)
		}, "established"},
	} {
		t.Run(s.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				size := 3
				if s.relayed {
					size = 4
				}
				c := newCluster(t, size, s.relayed)
				p := c.ping(20*time.Millisecond, s.size)
				s.fault(c)
				gap := p.gap(15 * time.Second)
				t.Logf("longest gap: %v", gap)
				require.LessOrEqual(t, gap, s.limit)
				require.Equal(t, s.state, c.conn(1, 2).State)
			})
		})
	}
}

// The control stream of an end-to-end session times out long after its relay has died. By then the
// frames use another relay, and replacing the session must not interrupt them.
func TestNoSecondOutageAfterRelayDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, true)
		p := c.ping(20*time.Millisecond, 84)
		c.isolate(3)
		time.Sleep(2 * time.Second)
		require.LessOrEqual(t, p.gap(2*time.Minute), 50*time.Millisecond)
	})
}

func TestFailoverReturnsWithoutLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false)
		p := c.ping(20*time.Millisecond, 84)
		for _, drop := range []func(from, to netip.Addr, _ int) bool{
			func(from, to netip.Addr, _ int) bool { return between(hostOf(from), hostOf(to)) },
			func(from, to netip.Addr, _ int) bool { return from == uplink(0, 2) || to == uplink(0, 2) },
		} {
			c.change(func() { c.drop = drop })
			time.Sleep(5 * time.Second)
			c.change(func() { c.drop = nil })
			require.LessOrEqual(t, p.gap(35*time.Second), 25*time.Millisecond)
			require.Equal(t, "established", c.conn(1, 2).State)
			require.Equal(t, uplink(0, 2), c.conn(1, 2).Link.Remote.Addr())
		}
	})
}

func TestIdleLinksTellTheTruthWithinTwoSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false)
		two, three := c.hosts[2].sw.Forwarder().Self(), c.hosts[3].sw.Forwarder().Self()
		c.dropUDP(between)
		time.Sleep(2 * time.Second)
		require.Equal(t, "relayed", c.conn(1, 2).State)
		require.Equal(t, three, c.conn(1, 2).Via)
		require.Contains(t, c.conn(1, 2).Reason, "no answer from 10.0.0.2:6783")
		require.True(t, c.hosts[1].sw.Forwarder().Reachable(two))

		c.isolate(2)
		time.Sleep(2 * time.Second)
		for _, pair := range [][2]int{{1, 2}, {3, 2}, {2, 1}, {2, 3}} {
			require.Equal(t, "unreachable", c.conn(pair[0], pair[1]).State, pair)
			require.False(t, c.hosts[pair[0]].sw.Forwarder().Reachable(c.hosts[pair[1]].sw.Forwarder().Self()), pair)
		}
	})
}

// A path that fails every three seconds is soon held down, and frames stay with the relay.
func TestFlappingPathIsHeldDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false)
		p := c.ping(20*time.Millisecond, 84)
		var gap time.Duration
		for range 20 {
			c.dropUDP(between)
			gap = p.gap(1500 * time.Millisecond)
			require.False(t, c.conn(1, 2).Links[0].HeldDown, "the path does not answer")
			c.change(func() { c.drop = nil })
			time.Sleep(1500 * time.Millisecond)
		}
		require.LessOrEqual(t, gap, 25*time.Millisecond)
		require.LessOrEqual(t, c.downs.Load(), int64(6), "three times at each end")
		require.True(t, c.conn(1, 2).Links[0].HeldDown)
	})
}

func TestNoFalseFailoverInAnHour(t *testing.T) {
	labtest.Heavy(t)
	for name, shape := range map[string]func(c *cluster){
		"5% loss":            func(c *cluster) { c.loss = 0.05 },
		"300 ms with jitter": func(c *cluster) { c.delay, c.jitter = 100*time.Millisecond, 100*time.Millisecond },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 2, false)
				c.change(func() { shape(c) })
				c.ping(140*time.Millisecond, 1000) // often enough for the highest probe rate
				for range 60 {
					time.Sleep(time.Minute)
					require.Equal(t, uplink(0, 2), c.conn(1, 2).Link.Remote.Addr())
					require.Equal(t, 1416, c.conn(1, 2).Link.MTU)
				}
				require.Zero(t, c.downs.Load())
			})
		})
	}
}

func TestPeerWithoutFastFailoverKeepsItsTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false, 2)
		c.ping(20*time.Millisecond, 84)
		c.dropUDP(between)
		time.Sleep(6 * time.Second)
		require.Equal(t, "established", c.conn(1, 2).State)
		require.Equal(t, "sleeve2", c.conn(1, 2).Link.Overlay)
		time.Sleep(5 * time.Second)
		require.Equal(t, "sleeve", c.conn(1, 2).Link.Overlay)
	})
}

// A container repeats an ARP request only once a second, so the switch repeats it when a partition heals.
// It must not repeat announcements: the other side of the partition may have taken over the address.
func TestFailoverRepeatsAddressResolution(t *testing.T) {
	arp := func(operation, sender, target byte) []byte {
		return []byte{
			0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 1, 0, 0, 0, 1, 8, 6,
			0, 1, 8, 0, 6, 4, 0, operation,
			2, 1, 0, 0, 0, 1, 10, 32, 0, sender,
			0, 0, 0, 0, 0, 0, 10, 32, 0, target,
		}
	}
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false)
		heal := c.isolate(2)
		time.Sleep(90 * time.Second)
		request, gratuitous, reply := arp(1, 1, 2), arp(1, 9, 9), arp(2, 9, 2)
		for _, f := range [][]byte{gratuitous, reply, request} {
			require.NoError(t, c.hosts[1].port.Inject(f))
		}
		time.Sleep(100 * time.Millisecond)
		heal()
		time.Sleep(750 * time.Millisecond)
		var arrived [][]byte
		for written := c.hosts[2].port.Written(); len(written) > 0; {
			arrived = append(arrived, <-written)
		}
		require.Contains(t, arrived, request)
		require.NotContains(t, arrived, gratuitous)
		require.NotContains(t, arrived, reply)
	})
}

// Streams follow the verdict on the paths for frames, also if no frames are flowing.
func TestStreamsFollowTheFrames(t *testing.T) {
	for name, relayed := range map[string]bool{"cut link": false, "dead relay": true} {
		for _, phase := range []time.Duration{0, 500 * time.Millisecond, time.Second} { // of the heartbeats
			t.Run(name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 4, relayed)
					listener, err := c.hosts[2].router.Listen("echo")
					require.NoError(t, err)
					client, err := c.hosts[1].router.Dial(t.Context(), c.hosts[2].sw.Forwarder().Self(), "echo")
					require.NoError(t, err)
					server, err := listener.Accept()
					require.NoError(t, err)
					go func() { _, _ = io.Copy(server, server) }()
					time.Sleep(2*time.Second + phase)
					if relayed {
						c.isolate(3)
					} else {
						c.dropUDP(between)
						c.tcp.Cut(uplink(0, 1), uplink(0, 2))
					}
					require.NoError(t, client.SetDeadline(time.Now().Add(2*time.Second)))
					_, err = client.Write([]byte{1})
					require.NoError(t, err)
					_, err = client.Read(make([]byte, 1))
					require.NoError(t, err)
				})
			})
		}
	}
}
