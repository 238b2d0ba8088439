package mesh

import (
	"context"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestJoinPeersReportsEachTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 4)...)
		s.replicas(2, 3)
		s.replicas(5, 5)
		s.replicas(6, 6, host(5).String())
		locked := s.config(7)
		locked.Password = []byte("secret")
		start(t, locked)
		time.Sleep(time.Second)

		one := start(t, s.config(1))
		began := time.Now()
		results, err := one.JoinPeers(t.Context(), "all", "10.0.0.5", "10.0.0.7", "10.0.0.8", "nowhere", "a b", "10.0.0.1")
		require.NoError(t, err)
		require.Less(t, time.Since(began), 2*time.Second)
		require.Len(t, one.Peers(), 5)
		require.Equal(t, JoinResult{Target: "all", Peers: []peer.Name{name(1), name(2), name(3)}}, results[0])
		require.Equal(t, JoinResult{Target: "10.0.0.5", Peers: []peer.Name{name(5)}}, results[1])
		require.ErrorIs(t, results[2].Err, ErrPassword)
		require.ErrorIs(t, results[3].Err, syscall.ECONNREFUSED)
		require.ErrorContains(t, results[4].Err, "no such host")
		require.ErrorContains(t, results[5].Err, "invalid peer address")
		require.Equal(t, JoinResult{Target: "10.0.0.1", Peers: []peer.Name{name(1)}}, results[6])

		again, err := one.JoinPeers(t.Context(), "all", "10.0.0.5", "10.0.0.6")
		require.NoError(t, err)
		require.Equal(t, results[:2], again[:2])
		require.Equal(t, []peer.Name{name(6)}, again[2].Peers)
	})
}

// A second call does not report the failure of an earlier attempt.
func TestJoinPeersTriesAgain(t *testing.T) {
	for _, target := range []string{"10.0.0.2", "two"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			s.SetName("two", host(2))
			one := start(t, s.config(1))
			_, err := one.JoinPeers(t.Context(), target)
			require.ErrorIs(t, err, syscall.ECONNREFUSED)
			time.Sleep(time.Hour)
			s.replicas(2, 2)
			synctest.Wait()
			results, err := one.JoinPeers(t.Context(), target)
			require.NoError(t, err)
			require.Equal(t, []peer.Name{name(2)}, results[0].Peers)
		})
	}
}

func TestJoinPeersAsFirstReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", host(1))
		c := s.config(1)
		c.Listen = netip.AddrPortFrom(netip.IPv4Unspecified(), DefaultPort)
		results, err := start(t, c).JoinPeers(t.Context(), "all")
		require.NoError(t, err)
		require.Equal(t, []JoinResult{{Target: "all", Peers: []peer.Name{name(1)}}}, results)
	})
}

func TestJoinPeersEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.Cut(host(1), host(3))
		s.replicas(2, 2)
		synctest.Wait()
		one := start(t, s.config(1))
		join := func(limit time.Duration, targets ...string) ([]JoinResult, error) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return one.JoinPeers(ctx, targets...)
		}
		_, err := join(time.Second, "10.0.0.3")
		require.ErrorIs(t, err, context.DeadlineExceeded)

		results, err := join(time.Second, "10.0.0.2", "10.0.0.3")
		require.NoError(t, err)
		require.ErrorIs(t, results[1].Err, context.DeadlineExceeded)

		time.AfterFunc(time.Second, one.stop)
		_, err = join(time.Hour, "10.0.0.3")
		require.Error(t, err)
		one.stop()
		_, err = join(time.Hour, "10.0.0.4")
		require.ErrorIs(t, err, ErrClosed)
	})
}

// The second and third peers cannot reach each other at the addresses from which they dial.
func TestAdvertise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.forward(host(2), host(200))
		s.forward(host(3), host(200))
		s.forward(host(103), host(3))
		one := start(t, s.config(1))
		two := start(t, s.config(2, host(1).String()))
		c := s.config(3, host(1).String())
		c.Advertise = netip.AddrPortFrom(host(103), 0)
		start(t, c)
		time.Sleep(time.Minute)
		require.Equal(t, host(103), connected(two)[name(3)])
		require.Equal(t, []netip.AddrPort{netip.AddrPortFrom(host(103), DefaultPort)}, one.Peers()[2].Addrs)
	})
}

func TestAdvertiseIsChecked(t *testing.T) {
	listen := netip.MustParseAddrPort("0.0.0.0:6783")
	for _, text := range []string{"0.0.0.0:1", "[::]:1", "224.0.0.1:1", "[fe80::1%eth0]:1"} {
		_, err := New(Config{Name: 1, Listen: listen, Advertise: netip.MustParseAddrPort(text)})
		require.ErrorContains(t, err, "Config.Advertise", text)
	}
	_, err := New(Config{Name: 1, Advertise: netip.MustParseAddrPort("10.0.0.1:1")})
	require.ErrorContains(t, err, "Config.Listen is not")
}

func TestJoinPeersDoesNotWaitForDeadEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.Cut(host(1), host(2))
		s.SetName("all", hosts(2, 4)...)
		s.SetName("dead", host(2))
		s.replicas(3, 4)
		synctest.Wait()

		began := time.Now()
		results, err := start(t, s.config(1)).JoinPeers(t.Context(), "all", "dead")
		require.NoError(t, err)
		require.Less(t, time.Since(began), 3*time.Second)
		require.Equal(t, JoinResult{Target: "all", Peers: []peer.Name{name(3), name(4)}}, results[0])
		require.ErrorIs(t, results[1].Err, context.DeadlineExceeded)
	})
}
