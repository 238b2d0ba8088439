package nattest

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// shapeDirect sets the fate of the datagrams that do not involve the hub.
func (c *cluster) shapeDirect(delay func(size int) time.Duration) {
	hub := c.hub.Addrs()[0]
	c.Shape(func(from, to netip.AddrPort, size int) time.Duration {
		if from.Addr() == hub || to.Addr() == hub {
			return WANDelay
		}
		return delay(size)
	})
}

func always(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }

// pair returns two peers behind port-restricted NATs.
func (c *cluster) pair() (a, b *member) {
	return c.join(c.behind(Behaviour{})), c.join(c.behind(Behaviour{}))
}

func TestRetriesUntilDirect(t *testing.T) {
	labtest.Heavy(t)
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		c.shapeDirect(always(-1))
		p := c.ping(a, b, 500*time.Millisecond)
		time.Sleep(3 * time.Minute)
		s := a.session(b)
		require.Contains(t, s.Reason, "no answer from")
		require.Equal(t, c.hub.name, s.Via)
		c.Shape(nil)
		p.requireDirect(70 * time.Second)
		s = a.session(b)
		require.True(t, s.Direct && s.EndToEnd && s.Link.Remote.IsValid() && s.Via == 0 && s.Reason == "", "%+v", s)
		p.requireNoLoss()
		require.Zero(t, c.plaintext.Load())
	})
}

func TestFallsBackToRelay(t *testing.T) {
	for _, password := range []string{"", "a password for the simulation"} {
		t.Run("password="+password, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				c.password = password
				a, b := c.pair()
				p := c.ping(a, b, 10*time.Millisecond)
				p.requireDirect(4 * time.Second)
				require.Equal(t, password != "", a.session(b).EndToEnd)
				c.shapeDirect(always(-1))
				time.Sleep(3 * time.Second)
				require.False(t, p.direct())
				require.Less(t, p.sent.Load()-p.answered.Load(), int64(90), "lost packets, at 100 per second")
				c.Shape(nil)
				p.requireDirect(10 * time.Second)
				require.Equal(t, password != "", c.plaintext.Load() == 0)
			})
		})
	}
}

func TestPathThatDropsLargeDatagrams(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		c.shapeDirect(func(size int) time.Duration {
			if size > 600 {
				return -1
			}
			return WANDelay
		})
		p := c.ping(a, b, 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		require.Contains(t, a.session(b).Reason, "drops large datagrams")
		p.requireNoLoss()
	})
}

func TestLowestLatencyWithHysteresis(t *testing.T) {
	labtest.Heavy(t)
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		c.shapeDirect(always(100 * time.Millisecond))
		p := c.ping(a, b, 500*time.Millisecond)
		// The relay's round trip is 60 ms, and counts as 80 ms.
		for _, step := range []struct {
			oneWay time.Duration
			direct bool
		}{{100, false}, {45, false}, {35, true}, {45, true}, {70, false}} {
			c.shapeDirect(always(step.oneWay * time.Millisecond))
			time.Sleep(70 * time.Second)
			require.Equal(t, step.direct, a.session(b).Direct, "%+v", step)
			require.Equal(t, step.direct, b.session(a).Direct, "%+v", step)
			if !step.direct {
				within(t, 5*time.Second, "reason", func() bool { return a.session(b).Reason == "the relay is faster than the direct path" })
			}
		}
		p.requireNoLoss()
	})
}

func TestIdlePath(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		var direct atomic.Int64
		c.shapeDirect(func(int) time.Duration { direct.Add(1); return WANDelay })
		time.Sleep(10 * time.Second)
		require.Zero(t, direct.Load(), "peers that exchange no frames do not probe each other")
		p := c.ping(a, b, 100*time.Millisecond)
		p.requireDirect(4 * time.Second)
		p.stop()
		for range 90 {
			time.Sleep(time.Second)
			require.True(t, p.direct(), "heartbeats keep the mappings alive")
		}
		within(t, time.Minute, "end of the session", func() bool { return len(a.sw.Sessions())+len(b.sw.Sessions()) == 0 })
		time.Sleep(5 * time.Second)
		direct.Store(0)
		time.Sleep(10 * time.Second)
		require.Zero(t, direct.Load())
	})
}

func TestSymmetricNAT(t *testing.T) {
	t.Parallel()
	t.Run("random ports", func(t *testing.T) {
		simulate(t, func(t *testing.T, c *cluster) {
			a, b := c.join(c.behind(Behaviour{Symmetric: true, RandomPorts: true})), c.join(c.behind(Behaviour{}))
			// One attempt in 3,000 fails, so the limit allows for three.
			c.ping(a, b, 500*time.Millisecond).requireDirect(2 * time.Minute)
		})
	})
	t.Run("no password", func(t *testing.T) {
		simulate(t, func(t *testing.T, c *cluster) {
			c.password = ""
			a, b := c.join(c.behind(Behaviour{Symmetric: true})), c.join(c.behind(Behaviour{}))
			var probes atomic.Int64
			c.shapeDirect(func(int) time.Duration { probes.Add(1); return WANDelay })
			p := c.ping(a, b, 500*time.Millisecond)
			time.Sleep(time.Minute)
			require.Contains(t, a.session(b).Reason, "requires a password")
			require.Less(t, probes.Load(), int64(60))
			p.requireNoLoss()
		})
	})
	t.Run("both, with two observers", func(t *testing.T) {
		simulate(t, func(t *testing.T, c *cluster) {
			second := c.join(c.Internet.AddHost(HostConfig{}))
			target := func(cfg *mesh.Config) { cfg.Targets = []string{second.Addrs()[0].String()} }
			a, b := c.join(c.behind(Behaviour{Symmetric: true}), target), c.join(c.behind(Behaviour{Symmetric: true}), target)
			time.Sleep(2 * time.Second)
			c.ping(a, b, 500*time.Millisecond)
			time.Sleep(3 * time.Second)
			require.Equal(t, "both peers are behind symmetric NATs", a.session(b).Reason)
			require.Equal(t, 2, a.Sockets()+b.Sockets())
		})
	})
}

// Two homes behind one carrier-grade NAT can meet only at its outside address.
func TestSharedCarrierNAT(t *testing.T) {
	t.Parallel()
	for name, hairpin := range map[string]bool{"hairpinning": true, "no hairpinning": false} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				carrier := c.Internet.AddNAT("100.64.0.0", Behaviour{Translate: true, Hairpin: hairpin})
				home := func() *member { return c.join(carrier.AddNAT("192.168.1.0", Behaviour{}).AddHost(HostConfig{})) }
				p := c.ping(home(), home(), 100*time.Millisecond)
				time.Sleep(4 * time.Second)
				require.Equal(t, hairpin, p.direct())
				p.requireNoLoss()
			})
		})
	}
}

func TestIPv6BesideSymmetricNATs(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		home := func() *member {
			return c.join(c.Internet.AddNAT("192.168.1.0", Behaviour{Symmetric: true}).AddHost(HostConfig{IPv6: true, Firewall: true}))
		}
		a, b := home(), home()
		c.ping(a, b, 100*time.Millisecond).requireDirect(4 * time.Second)
		require.True(t, a.session(b).Link.Remote.Addr().Is6())
	})
}

func TestMappedPort(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		router := c.Internet.AddNAT("192.168.1.0", Behaviour{Symmetric: true})
		a, b := c.join(router.AddHost(HostConfig{})), c.join(c.behind(Behaviour{Symmetric: true}))
		p := c.ping(a, b, 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		require.False(t, p.direct())
		mapped := router.Forward(1000, netip.AddrPortFrom(a.Addrs()[0], mesh.DefaultPort))
		a.sleeve.SetMappedAddrs([]netip.AddrPort{mapped})
		p.requireDirect(3 * time.Second)
		require.Equal(t, mapped, b.session(a).Link.Remote)
		p.requireNoLoss()
	})
}

// However many peers name an address that does not answer, one host sends it little.
func TestProbeRateLimit(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		router := c.Internet.AddNAT("192.168.1.0", Behaviour{})
		a, hub := c.join(router.AddHost(HostConfig{})), c.hub.Addrs()[0]
		var packets, largest atomic.Int64
		source := router.Addr()
		c.Shape(func(from, to netip.AddrPort, size int) time.Duration {
			if from.Addr() == hub || to.Addr() == hub {
				return WANDelay
			}
			if from.Addr() == source {
				packets.Add(1)
				largest.Store(max(largest.Load(), int64(size)))
			}
			return -1
		})
		for range 4 {
			c.ping(c.join(c.behind(Behaviour{Symmetric: true})), a, 500*time.Millisecond).detach()
		}
		time.Sleep(5 * time.Second)
		packets.Store(0)
		time.Sleep(10 * time.Second)
		require.InDelta(t, 1000, packets.Load(), 20, "probes in ten seconds")
		require.Less(t, largest.Load(), int64(100))
	})
}

// Birthday probing looks like a port scan, and helps only against a NAT. It must not be aimed at a host
// that merely has a firewall, nor at a private address, which may belong to a stranger on the local LAN.
func TestBirthdayProbesOnlyNATs(t *testing.T) {
	t.Parallel()
	for name, setUp := range map[string]func(c *cluster) (a, b *member){
		"no NAT": func(c *cluster) (a, b *member) {
			return c.join(c.Internet.AddHost(HostConfig{Firewall: true})), c.join(c.Internet.AddHost(HostConfig{Firewall: true}))
		},
		"public address unknown": func(c *cluster) (a, b *member) {
			return c.join(c.behind(Behaviour{})), c.join(c.Internet.AddNAT("192.168.2.0", Behaviour{}).AddHost(HostConfig{NoUDP: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *cluster) {
				a, b := setUp(c)
				hub := c.hub.Addrs()[0]
				var scans atomic.Int64
				c.Shape(func(from, to netip.AddrPort, _ int) time.Duration {
					if from.Addr() == hub || to.Addr() == hub {
						return WANDelay
					}
					if to.Port() != mesh.DefaultPort {
						scans.Add(1)
					}
					return -1
				})
				c.ping(a, b, 500*time.Millisecond)
				time.Sleep(80 * time.Second) // the third attempt would use birthday probing
				require.Zero(t, scans.Load())
			})
		})
	}
}

// A relay may serve thousands of pairs, so a pair that sends nothing has to cost it next to nothing.
func TestIdleSessionSparesTheRelay(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.join(c.behind(Behaviour{})), c.join(c.behind(Behaviour{}), func(c *mesh.Config) { c.NoDiscovery = true })
		c.ping(a, b, 100*time.Millisecond).stop()
		time.Sleep(10 * time.Second)
		var frames atomic.Int64
		c.hub.sw.Observe(func(*overlay.Frame, vswitch.Decision) { frames.Add(1) })
		time.Sleep(100 * time.Second)
		require.True(t, a.session(b).EndToEnd)
		require.Less(t, frames.Load(), int64(100), "relayed frames in 100 s")
	})
}
