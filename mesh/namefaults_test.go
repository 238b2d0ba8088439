package mesh

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/peer"
)

// The address of a former neighbour passes to a pod of another cluster. The pod accepts the connection that
// was meant for its predecessor, and must not dial back when the dialler has hung up.
func TestReusedAddressDoesNotMergeClusters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 2)...)
		rs := s.replicas(1, 2, "all")
		time.Sleep(time.Minute)
		rs[1].stop()
		s.SetName("all", host(1))
		time.Sleep(time.Minute)

		c := s.config(2)
		c.Name = name(20)
		stranger := start(t, c)
		time.Sleep(5 * time.Minute)
		require.NotZero(t, stranger.Status().Terminations, "the address was not dialled")
		require.True(t, knows(1, rs[0], stranger)())
	})
}

// The name no longer lists any replica, but each side of the partition keeps a connection to a replica that
// was listed earlier.
func TestPartitionHealsAfterNameIsWithdrawn(t *testing.T) {
	for kind, answer := range map[string][]netip.Addr{"no entry": nil, "dead entry": {host(9)}} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				s.SetName("all", hosts(1, 4)...)
				rs := s.replicas(1, 4, "all")
				time.Sleep(time.Minute)
				require.True(t, knows(4, rs...)())
				s.SetName("all", answer...)
				betweenHalves(s.Cut)
				time.Sleep(30 * time.Minute)
				require.True(t, knows(2, rs...)())
				betweenHalves(s.Heal)
				time.Sleep(2 * dial.RetryMax)
				require.True(t, knows(4, rs...)())
			})
		})
	}
}

// betweenHalves changes every path from hosts 1 and 2 to hosts 3 and 4.
func betweenHalves(change func(a, b netip.Addr)) {
	for _, a := range hosts(1, 2) {
		for _, b := range hosts(3, 4) {
			change(a, b)
		}
	}
}

// During a partition, the balancer leads each replica to its own side, so every replica keeps a connection.
func TestPartitionHealsBehindLoadBalancer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("balancer", host(100))
		s.forward(host(100), host(1), host(2), host(3), host(4), host(1))
		rs := s.replicas(1, 4, "balancer")
		time.Sleep(time.Minute)
		require.True(t, knows(4, rs...)())
		betweenHalves(s.Cut)
		time.Sleep(30 * time.Minute)
		require.True(t, knows(2, rs...)())
		betweenHalves(s.Heal)
		time.Sleep(2 * dial.RetryMax)
		require.True(t, knows(4, rs...)())
	})
}

// Some balancers rewrite the destination inside the socket, so that a connection to the dialling peer itself
// has the same address at both ends. That must not make the balancer's address pass for the peer's own.
func TestBalancerThatRevealsItsBackend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("balancer", host(100))
		two := start(t, s.config(2))
		c := s.config(1, "balancer")
		c.Network = &socketBalancer{Network: c.Network, first: host(1), later: host(2)}
		one := start(t, c)
		time.Sleep(time.Minute)
		require.True(t, knows(2, one, two)())
	})
}

// A socketBalancer sends the first connection to one host, and all later connections to another host.
type socketBalancer struct {
	Network
	first, later netip.Addr
	used         atomic.Bool
}

func (b *socketBalancer) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	backend := b.first
	if b.used.Swap(true) {
		backend = b.later
	}
	return b.Network.Dial(ctx, from, netip.AddrPortFrom(backend, to.Port()))
}

// A client that dials from the host of a replica must not pass for that replica.
func TestNameWithClientOnListedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 2)...)
		rs := s.replicas(1, 2)
		c := s.config(2, host(1).String())
		c.Name, c.Listen = name(20), netip.AddrPort{}
		client := start(t, c)
		time.Sleep(time.Minute)

		results, err := rs[0].JoinPeers(t.Context(), "all")
		require.NoError(t, err)
		require.Equal(t, []peer.Name{name(1), name(2)}, results[0].Peers)
		time.Sleep(time.Minute)
		require.True(t, knows(3, rs[0], rs[1], client)())
		dials, _ := s.work(5*time.Minute, rs...)
		require.Zero(t, dials)
	})
}

// JoinPeers waits for an attempt or a lookup that is in progress, and ignores the error of the one before.
func TestJoinPeersDuringRetry(t *testing.T) {
	for _, target := range []string{host(2).String(), "two", "late"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			s.SetName("two", host(2))
			s.Cut(host(1), host(2))
			start(t, s.config(2))
			one := start(t, s.config(1, target))
			time.Sleep(dial.ConnectTimeout + time.Millisecond)
			s.setDNS(time.Second, nil)
			for one.Status().Targets[0].State != "attempting" {
				time.Sleep(10 * time.Millisecond)
			}
			s.SetName("late", host(2))
			s.Heal(host(1), host(2))

			began := time.Now()
			_, _ = one.JoinPeers(t.Context(), target) // an attempt that began before Heal may still time out
			require.Positive(t, time.Since(began), target)
		})
	}
}

// A stale entry leads to a pod of another cluster. That must not end the wait for replicas that start later.
func TestWaitOutlastsOneRefusingAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 3)...)
		c := s.config(3)
		c.Password = []byte("other cluster")
		start(t, c)
		one := start(t, s.config(1, "all"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, one.WaitSync(ctx), context.DeadlineExceeded)

		// If all hosts refuse, the wait ends, even though their IPv6 addresses are dead.
		s.SetName("all", host(1), host(3), host6(1), host6(3))
		time.Sleep(time.Minute)
		require.ErrorIs(t, one.WaitSync(t.Context()), ErrPassword)
	})
}
