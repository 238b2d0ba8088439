package mesh

import (
	"maps"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// leavesFrom makes the hosts of a company leaves, from the given number on.
func leavesFrom(first int) func(int, *Config) {
	return func(i int, c *Config) { c.Leaf = i >= first }
}

func neighboursOf(r *running) []peer.Name { return slices.Sorted(maps.Keys(connected(r))) }

func TestLeavesOfOneSiteMeetWithoutHubs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const faraway = 3
		shop := []int{4, 5, 6, 7, 8}
		co := newCompany(t, 8)
		co.configure = leavesFrom(faraway)
		co.shareSubnet(shop)
		co.open()

		co.uplink(shop, co.Cut)
		dials := co.dialsDuring(time.Minute)
		co.requireWhole(0, shop)
		require.NotContains(t, dials[4], co.addrs[faraway], "a leaf does not dial the leaves of other sites")

		time.Sleep(5 * time.Minute)
		for i, book := range co.shutDown(shop) {
			co.boot(i, book)
		}
		co.requireWhole(10*time.Second, shop)

		// Each leaf pays for its connections, so only the hubs remain.
		co.uplink(shop, co.Heal)
		time.Sleep(2 * time.Minute)
		for _, i := range shop {
			require.Equal(t, []peer.Name{name(1), name(2)}, neighboursOf(co.routers[i]))
		}
		require.Empty(t, co.dialsDuring(10*time.Minute))
	})
}

// The addresses do not reveal the site, but its leaves name its first leaf. The last leaf is installed during the outage.
func TestLeavesMeetThroughAnotherLeaf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const first = 2
		co := newCompany(t, 4)
		co.configure = func(i int, c *Config) {
			c.Leaf = i >= first
			if i > first {
				c.Targets = append(c.Targets, co.addrs[first].String())
			}
		}
		co.open()

		co.addrs[5] = netip.MustParseAddr("172.16.0.1")
		co.uplink([]int{2, 3, 4, 5}, co.Cut)
		co.requireWhole(time.Minute, []int{2, 3, 4})

		time.Sleep(5 * time.Minute)
		co.boot(5, nil)
		co.requireWhole(10*time.Second, []int{2, 3, 4, 5})
	})
}

// The leaf that the other leaves have as a target boots long after their search has begun.
func TestLeavesMeetThroughALateLeaf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const late = 2
		co := newCompany(t, 4)
		co.configure = func(i int, c *Config) {
			c.Leaf = i >= late
			if i > late {
				c.Targets = append(c.Targets, co.addrs[late].String())
			}
		}
		co.open()

		co.shutDown([]int{late})
		co.uplink([]int{2, 3, 4}, co.Cut)
		time.Sleep(time.Hour)

		co.boot(late, nil)
		co.requireWhole(time.Minute, []int{2, 3, 4})
	})
}

// The laptops of an office are asleep, and their addresses lie between the addresses of its two remaining leaves.
func TestSleepingLaptopsDoNotHideASite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shop := []int{2, 3}
		co := newCompany(t, 3)
		co.configure = leavesFrom(2)
		co.shareSubnet(shop)
		co.open()

		books := co.shutDown(shop)
		co.uplink(shop, co.Cut)
		for i, data := range books {
			book, err := addressbook.Parse(data)
			require.NoError(t, err)

			for laptop := range 40 {
				addr := netip.AddrFrom4([4]byte{192, 168, 7, byte(100 + laptop)})
				co.Cut(co.addrs[i], addr)
				book.Members = append(book.Members, addressbook.Member{
					Name: name(100 + laptop), Addr: netip.AddrPortFrom(addr, DefaultPort), Distance: 1, Leaf: true, Lost: time.Now().Add(-12 * time.Hour),
				})
			}
			co.boot(i, book.Encode())
		}
		co.requireWhole(6*time.Second, shop)
	})
}

func TestServerCollectsIdleLeavesOfItsSite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const server = 3
		shop := []int{server, 4, 5}
		co := newCompany(t, 5)
		co.configure = func(i int, c *Config) {
			if i > server {
				c.Leaf = true
				c.Targets = append(c.Targets, co.addrs[2].String())
			}
		}
		co.shareSubnet(shop)
		co.open()
		require.Equal(t, []peer.Name{name(1), name(2)}, neighboursOf(co.routers[4]))

		co.uplink(shop, co.Cut)
		co.requireWhole(30*time.Second, shop)
	})
}

func TestLeafReturnsToItsTarget(t *testing.T) {
	for spelling, byName := range map[string]bool{"address": false, "host name": true} {
		t.Run(spelling, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const hub, leaf = 2, 5
				co := newCompany(t, 5)
				co.SetName("hub.example.com", co.addrs[hub])
				co.configure = func(i int, c *Config) {
					c.FailureTimeout = time.Minute // saves CPU time
					if i == leaf {
						c.Leaf = true
						c.Targets = []string{co.addrs[hub].String()}
					}
					if i == leaf && byName {
						c.Targets = []string{"hub.example.com"}
					}
				}
				co.open()

				for outage, limit := range map[time.Duration]time.Duration{20 * time.Second: time.Minute, 3 * time.Hour: 10 * time.Minute} {
					co.routers[hub].stop()
					dials := co.dialsDuring(outage)[leaf]
					require.Less(t, len(dials), 60, "the leaf pays for each attempt")
					require.Len(t, neighboursOf(co.routers[leaf]), 2)

					co.boot(hub, nil)
					time.Sleep(limit)
					require.Contains(t, neighboursOf(co.routers[leaf]), name(hub))
					require.Len(t, neighboursOf(co.routers[leaf]), 2)
					require.False(t, co.routers[leaf].view.Load().graph.Silent(name(hub)), "the hub is the uplink again")
					require.Empty(t, co.dialsDuring(10 * time.Minute)[leaf])
				}
			})
		})
	}
}

// The leaves know only the first of three hubs, which has room for 68 connections. The other servers are behind a firewall.
func TestFullHubPassesLeavesOn(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const hubs, servers, size = 3, 28, 118
		co := newCompany(t, size)
		co.configure = func(i int, c *Config) {
			c.Leaf = i > servers
			if i == 1 {
				c.ConnLimit = 4
			}
		}

		for i := 1; i <= size; i++ {
			if i == servers+1 {
				time.Sleep(20 * time.Second)
			}
			for server := hubs + 1; server <= servers && i > servers; server++ {
				co.Cut(co.addrs[i], co.addrs[server])
			}
			co.boot(i, nil)
		}

		time.Sleep(2 * time.Minute)
		require.Equal(t, size, len(co.routers[1].Peers()))

		time.Sleep(time.Minute)
		require.Empty(t, co.dialsDuring(20 * time.Second)[size], "the leaves have settled")
	})
}

func TestLeafTriesFirewalledServersRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leaf = 13
		co := newCompany(t, leaf)
		co.configure = func(i int, c *Config) {
			c.Leaf = i == leaf
			c.FailureTimeout = time.Minute // saves CPU time
		}
		for server := 2; server < leaf; server++ {
			co.Cut(co.addrs[leaf], co.addrs[server])
		}
		co.open()

		tried := map[netip.Addr]bool{}
		for _, addr := range co.takeDials()[leaf] {
			tried[addr] = true
		}
		require.Len(t, tried, leaf-1, "any server might have accepted the leaf")

		time.Sleep(30 * time.Minute)
		require.Less(t, len(co.dialsDuring(time.Hour)[leaf]), 4*14, "only the four successors are retried, every six minutes")
	})
}

// Weave Net does not relay the details of an entry, so other hosts learn only from the handshake that a peer is a leaf.
func TestLeafBehindWeaveNetHubsIsNotRedialled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const server, leaf = 3, 4
		co := newCompany(t, 4)
		co.configure = func(i int, c *Config) {
			c.NoDeltas = i < server
			if i == leaf {
				c.Leaf = true
				c.Targets = append(c.Targets, co.addrs[2].String())
			}
		}
		co.open()

		require.Equal(t, []peer.Name{name(1), name(2)}, neighboursOf(co.routers[leaf]))
		require.Empty(t, co.dialsDuring(10 * time.Minute)[server])
	})
}
