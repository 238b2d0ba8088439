package wantest

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// bothShapes runs a test with a leaf in a full mesh, and in a sparse mesh.
func bothShapes(t *testing.T, l layout, test func(t *testing.T, c *cluster)) {
	t.Parallel()
	l.leaves, l.lines = append(l.leaves, branch), office
	for name, fullMesh := range map[string]int{"full": 0, "sparse": 3} {
		t.Run(name, func(t *testing.T) {
			l := l
			l.fullMesh = fullMesh
			simulate(t, l, test)
		})
	}
}

// silence cuts a host off, as a power failure does.
func (c *cluster) silence(h *host) {
	c.setLines(func(from, to int) line {
		if from == h.number || to == h.number {
			return line{loss: 1}
		}
		return office(from, to)
	})
}

func TestLeafKeepsTwoConnections(t *testing.T) {
	bothShapes(t, layout{size: 8, leaves: []int{7, 8}}, func(t *testing.T, c *cluster) {
		time.Sleep(5 * time.Minute)
		for _, number := range []int{1, 7, 8} {
			leaf := c.hosts[number]
			require.Equal(t, []int{2, 3}, leaf.neighbours())
			require.Zero(t, leaf.Router.Status().Terminations, "nobody has dialled it")
		}

		c.hosts[2].stop()
		time.Sleep(10 * time.Second)
		neighbours := c.hosts[1].neighbours()
		require.Len(t, neighbours, 2)
		require.Subset(t, []int{3, 4, 5, 6}, neighbours)
	})
}

func TestLeafSendsBroadcastsOnce(t *testing.T) {
	bothShapes(t, layout{size: 6}, func(t *testing.T, c *cluster) {
		const frames, length = 200, 1200
		leaf := c.hosts[branch]

		before, _ := c.bytes()
		var sent []ping
		for range frames {
			sent = append(sent, leaf.send(broadcast, length), c.hosts[4].send(broadcast, pingLength))
			time.Sleep(10 * ms)
		}
		time.Sleep(time.Second)

		after, _ := c.bytes()
		require.Less(t, after-before, frames*length*12/10)
		require.Zero(t, leaf.flooded.Load())
		for _, h := range c.hosts[1:] {
			h.mu.Lock()
			for _, p := range sent {
				if p.from != h.name {
					require.Equal(t, 1, h.requests[p], "host %d", h.number)
				}
			}
			h.mu.Unlock()
		}
	})
}

func TestLeafDoesNotRelay(t *testing.T) {
	bothShapes(t, layout{size: 3}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[2], c.hosts[3]
		a.ping(b, fast, time.Second)

		c.setLines(lossy(1, func(from, to int) bool { return between(from, to, 2, 3) }))
		a.ping(b, fast, time.Minute)
		require.Zero(t, c.hosts[branch].relayed.Load())
	})
}

func TestTrafficOpensDirectPathOfLeaf(t *testing.T) {
	bothShapes(t, layout{size: 6, nat: true}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		for _, other := range c.hosts[2:] {
			r := other.ping(leaf, fast, 5*time.Second)
			require.Zero(t, r.lost+r.duplicated)
			require.Zero(t, leaf.path(other).Via, "to host %d", other.number)
			require.Zero(t, other.path(leaf).Via, "from host %d", other.number)
		}
	})
}

func TestPathOfLeafFailsOverWithinSeconds(t *testing.T) {
	cases := map[string]func(uplink int) func(from, to int) bool{
		"the direct path": func(int) func(from, to int) bool {
			return func(from, to int) bool { return between(from, to, branch, 5) }
		},
		"the direct path and the uplink": func(uplink int) func(from, to int) bool {
			return func(from, to int) bool { return between(from, to, branch, 5) || between(from, to, branch, uplink) }
		},
		"the direct path and the whole neighbour": func(uplink int) func(from, to int) bool {
			return func(from, to int) bool { return between(from, to, branch, 5) || from == uplink || to == uplink }
		},
	}

	for name, faulty := range labtest.Sample(t, cases, "the direct path and the uplink") {
		t.Run(name, func(t *testing.T) {
			bothShapes(t, layout{size: 5, nat: true}, func(t *testing.T, c *cluster) {
				leaf, other := c.hosts[branch], c.hosts[5]
				lines := lossy(1, faulty(c.uplink(leaf).number))
				time.AfterFunc(time.Minute, func() { c.setLines(lines) })

				r := other.ping(leaf, fast, 2*time.Minute)
				t.Logf("%+v", r)
				require.Less(t, time.Duration(r.lost)*fast, 4*time.Second)
				require.Zero(t, r.duplicated)
			})
		})
	}
}

func TestIdleLeafSurvivesItsUplink(t *testing.T) {
	bothShapes(t, layout{size: 5, nat: true}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		c.silence(c.uplink(leaf))

		time.Sleep(30 * time.Second)
		require.Zero(t, c.hosts[5].ping(leaf, fast, time.Second).lost)
	})
}

func TestFailureOfLeafIsNoticed(t *testing.T) {
	bothShapes(t, layout{size: 5}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		c.silence(leaf)

		time.Sleep(time.Minute)
		for _, h := range c.hosts[2:] {
			require.False(t, h.Switch.Forwarder().Reachable(leaf.name))
			require.Len(t, h.Router.Peers(), 4)
		}

		c.setLines(office)
		time.Sleep(time.Minute)
		require.Zero(t, c.hosts[5].ping(leaf, fast, time.Second).lost)
	})
}

func TestStallsDoNotMoveTheUplink(t *testing.T) {
	bothShapes(t, layout{size: 5}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		uplink := c.uplink(leaf)

		stall := &queue{rate: 1e9, buffer: 5 * time.Second}
		c.setLines(func(from, to int) line {
			l := office(from, to)
			if uplinkOf(from, to) {
				l.queue = stall
			}
			return l
		})
		time.AfterFunc(10*time.Second, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			stall.free = time.Now().Add(1500 * ms)
		})

		r := leaf.ping(uplink, fast, 20*time.Second)
		require.Zero(t, r.lost+r.duplicated)
		require.Equal(t, uplink.number, c.uplink(leaf).number)
	})
}

func TestLeafGetsNewNamesInBatches(t *testing.T) {
	bothShapes(t, layout{size: 5}, func(t *testing.T, c *cluster) {
		leaf, other := c.hosts[branch], c.hosts[5]
		known := func(name string) bool { _, ok := leaf.Names.Lookup(name); return ok }
		other.startContainer(t, 1)
		time.Sleep(time.Minute)

		name := other.startContainer(t, 2)
		time.Sleep(time.Second)
		require.False(t, known(name))
		time.Sleep(15 * time.Second)
		require.True(t, known(name))

		// The removal of a name narrows the lists that contain it.
		other.Names.Unregister(dns.Match{Owner: name})
		time.Sleep(time.Second)
		require.False(t, known(name))

		name = leaf.startContainer(t, 3)
		time.Sleep(time.Second)
		_, ok := other.Names.Lookup(name)
		require.True(t, ok, "the leaf's own names do not wait")
	})
}

func TestTwoLeavesAlone(t *testing.T) {
	simulate(t, layout{size: 2, leaves: []int{1, 2}, nat: true}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[1], c.hosts[2]
		time.Sleep(10 * time.Minute)
		name := a.startContainer(t, 1)

		require.Zero(t, b.ping(a, time.Second, 20*time.Second).lost)
		_, ok := b.Names.Lookup(name)
		require.True(t, ok)
	})
}

func TestLeafWithOnlyTCP(t *testing.T) {
	simulate(t, layout{size: 5, leaves: []int{branch}, nat: true, noUDP: true}, func(t *testing.T, c *cluster) {
		used := c.megabytesADay(func() { time.Sleep(10 * time.Minute) })
		t.Logf("%.1f MB a day", used)
		require.Less(t, used, 15.0)

		require.Zero(t, c.hosts[5].ping(c.hosts[branch], fast, 5*time.Second).lost)
	})
}

var hosts = flag.Int("hosts", 10, "the size of the cluster in TestLeafBytes")

// TestLeafBytes reports what a leaf behind NAT costs. Run it with -v for the figures.
func TestLeafBytes(t *testing.T) {
	labtest.Heavy(t)
	size := *hosts

	simulate(t, layout{size: size, leaves: []int{branch}, nat: true, lines: office}, func(t *testing.T, c *cluster) {
		leaf, client := c.hosts[branch], c.hosts[size]
		for _, h := range c.hosts[1:] {
			h.startContainer(t, h.number)
		}
		time.Sleep(5 * time.Minute)

		neighbours, ended := leaf.neighbours(), leaf.Router.Status().Terminations
		measure := func(what string, limit float64, f func()) {
			used := c.megabytesADay(f)
			t.Logf("%s: %.0f kB an hour, %.1f MB a day", what, used*1000/24, used)
			require.Less(t, used, limit, what)
		}

		measure("idle", 10, func() { time.Sleep(time.Hour) })
		require.Equal(t, ended, leaf.Router.Status().Terminations)
		require.False(t, slices.Contains(neighbours, size))

		first := client.ping(leaf, time.Second, time.Second)
		require.Zero(t, first.lost, "the first packet is answered")
		require.Less(t, first.median, time.Second)

		measure("a ping every 5 s", 30, func() {
			require.Zero(t, leaf.ping(client, 5*time.Second, 10*time.Minute).lost)
		})
		time.Sleep(3 * time.Minute)

		measure("a container each minute", 15, func() {
			for i := range 60 {
				c.hosts[2+i*7%(size-1)].startContainer(t, 1000+i)
				time.Sleep(time.Minute)
			}
		})
	})
}
