package mesh

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/meshtest"
)

// orphans returns a mesh of hosts 2 to last. The peer that all were told to connect to has left for good.
func orphans(t *testing.T, n *meshtest.Network, last int) (rs []*running) {
	first := start(t, inMemory(n, 1))
	for i := 2; i <= last; i++ {
		rs = append(rs, start(t, inMemory(n, i, 1)))
	}
	time.Sleep(20 * time.Second)
	first.stop()
	time.Sleep(time.Minute)
	require.True(t, knows(last-1, rs...)())
	return rs
}

// TestReturnWithoutTargets: after an outage between them, hosts find each other again without the peer that they were told to connect to. Some
// were alone; in others' halves the connections ended too; and some outages are long.
func TestReturnWithoutTargets(t *testing.T) {
	labtest.Heavy(t)
	for _, c := range []struct {
		last, alone int
		resets      bool
		outage      time.Duration
	}{{5, 1, false, 3 * time.Minute}, {5, 2, false, 3 * time.Minute}, {21, 10, true, 3 * time.Minute}, {3, 1, false, time.Hour}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				rs := orphans(t, n, c.last)
				pairs := func(apart bool, change func(a, b netip.Addr)) {
					for i := 2; i <= c.last; i++ {
						for j := i + 1; j <= c.last; j++ {
							if (i <= c.last-c.alone && j > c.last-c.alone) == apart {
								change(host(i), host(j))
							}
						}
					}
				}
				pairs(true, n.Cut)
				time.Sleep(c.outage)
				if c.resets {
					pairs(false, n.Reset)
					time.Sleep(time.Minute)
				}
				require.True(t, knows(c.alone, rs[c.last-1-c.alone:]...)())
				pairs(true, n.Heal)
				time.Sleep(90 * time.Second)
				require.True(t, knows(c.last-1, rs...)())
				for _, r := range rs {
					r.stop()
				}
			})
		})
	}
}

// TestLostAddressReused: a host that was installed anew has the address of a lost neighbour. Nobody looks for that one there any more.
func TestLostAddressReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		rs := orphans(t, n, 6)
		rs[4].stop()
		time.Sleep(time.Minute)
		c := inMemory(n, 6, 2, 3, 4, 5)
		c.Name = name(60)
		rs[4] = start(t, c)
		time.Sleep(time.Minute)
		before := rs[4].Status().Terminations
		time.Sleep(time.Hour)
		require.Equal(t, before, rs[4].Status().Terminations)
		for _, r := range rs {
			r.stop()
		}
	})
}

// movingHost is a host of a simulated network whose later connections come from another address: it has moved, or uses another uplink.
type movingHost struct {
	*meshtest.Host
	moved atomic.Pointer[meshtest.Host]
}

func (h *movingHost) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if moved := h.moved.Load(); moved != nil {
		return moved.Dial(ctx, from, to)
	}
	return h.Host.Dial(ctx, from, to)
}

// TestFounderMoves: the first host of a mesh, which was told to connect to nobody, gets another address, alone or with others. Those that stay
// cannot know it, so it has to dial them.
func TestFounderMoves(t *testing.T) {
	for _, c := range []struct{ moving, last int }{{1, 2}, {1, 4}, {2, 4}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(time.Millisecond)
				var rs []*running
				var moving []*movingHost
				for i := 1; i <= c.last; i++ {
					config := inMemory(n, i)
					if i > 1 {
						config = inMemory(n, i, 1)
					}
					if i <= c.moving {
						moving = append(moving, &movingHost{Host: n.Host(host(i))})
						config.Network = moving[i-1]
					}
					rs = append(rs, start(t, config))
				}
				time.Sleep(5 * time.Minute)
				require.True(t, knows(c.last, rs...)())
				for i, h := range moving {
					for j := c.moving + 1; j <= c.last; j++ {
						n.Cut(host(i+1), host(j))
					}
					h.moved.Store(n.Host(host(100 + i)))
				}
				time.Sleep(10 * time.Minute)
				require.True(t, knows(c.last, rs...)(), "not even after ten minutes")
				for _, r := range rs {
					r.stop()
				}
			})
		})
	}
}

// Peers that have left are soon not dialled at all. Peers that vanished are dialled rarely, but one that
// returns after days is still found.
func TestDepartedPeersAreHardlyDialled(t *testing.T) {
	const jobs = 20
	for _, leave := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			server := start(t, s.config(1))
			for i := range jobs {
				job := start(t, s.config(2+i, host(1).String()))
				require.NoError(t, job.WaitSync(t.Context()))
				if leave {
					require.NoError(t, job.Leave(t.Context()))
				}
				job.stop()
			}
			time.Sleep(time.Hour)
			dials, _ := s.work(time.Hour, server)
			if leave {
				require.Zero(t, dials)
				return
			}
			require.Less(t, dials, 2*200+jobs*12, "two every 20 seconds, and the others every six minutes")
			time.Sleep(longTime())
			back := start(t, s.config(5))
			time.Sleep(10 * time.Minute)
			require.True(t, knows(2, server, back)())
		})
	}
}

// The first peer of a mesh has no targets. If it leaves and restarts, a peer that knew it by discovery
// fetches it back.
func TestPeerThatLeftRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		one := start(t, s.config(1))
		two := start(t, s.config(2, host(1).String()))
		three := start(t, s.config(3, host(2).String()))
		time.Sleep(time.Minute)
		two.stop()
		require.NoError(t, one.Leave(t.Context()))
		time.Sleep(30 * time.Second)
		one = start(t, s.config(1))
		time.Sleep(time.Minute)
		require.True(t, knows(2, one, three)())
	})
}
