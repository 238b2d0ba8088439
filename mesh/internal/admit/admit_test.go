package admit

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/wire"
)

func TestVectorBucket(t *testing.T) {
	var want struct {
		Cases []struct {
			Calls []struct {
				Blocked int64 `json:"blocked_ms"`
				Called  int64 `json:"called_at_ms"`
			}
			Case  string
			Start int64 `json:"start_ns_past_grid"`
		}
	}
	testvec.Load(t, "accept-token-bucket", nil, &want)
	for _, w := range want.Cases {
		start := time.Unix(1e6, 0).Add(time.Duration(w.Start))
		b := newBucket(start, AcceptInterval)
		for i, c := range w.Calls {
			got := b.take(start.Add(time.Duration(c.Called) * time.Millisecond))
			require.InDelta(t, c.Blocked, got.Milliseconds(), 1, "%s, call %d", w.Case, i)
		}
	}
}

// TestBucketClock: the times of a bucket have the monotonic clock. Otherwise a wall clock that is set back by an hour would stop the
// accept loop for an hour.
func TestBucketClock(t *testing.T) {
	b := newBucket(time.Now(), AcceptInterval)
	require.Contains(t, b.next.String(), " m=")
	b.take(time.Now())
	require.Contains(t, b.next.String(), " m=")
}

func TestRefusalsAreBounded(t *testing.T) {
	r, now, remote := Refusals{}, time.Unix(1000, 0), netip.MustParseAddr("10.0.0.1")
	for range 2 * maxRefusals {
		r.Due(remote, now)
		remote = remote.Next()
	}
	require.Len(t, r, maxRefusals)
	require.True(t, r.Due(remote, now.Add(RefusalInterval)))
	require.Len(t, r, 1)
}

// fakeConn records whether the Gate has closed it.
type fakeConn struct{ closed bool }

func (c *fakeConn) Close() error {
	c.closed = true
	return nil
}

// TestSources checks that a flooding source gets half of the shared rate and a quarter of the slots.
func TestSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, flood, other := NewGate(), netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("192.0.2.1")
		admit := func(a netip.Addr, finish bool) bool {
			s, _ := g.admit(a, &fakeConn{}, time.Now())
			if s != nil && finish {
				g.release(s)
			}
			return s != nil
		}
		got, start := 0, time.Now()
		for time.Since(start) < 10*time.Second {
			if admit(flood, true) {
				got++
			}
			flood = flood.Next() // in the same subnet
			time.Sleep(time.Millisecond)
		}
		require.InDelta(t, bucketCapacity+int(10*time.Second/sourceInterval), got, 2)
		require.True(t, admit(other, false))
		for time.Since(start) < time.Minute {
			admit(flood, false)
			time.Sleep(sourceInterval)
		}
		require.Equal(t, MaxSourceHandshakes, g.held[sourceOf(flood)])
		for range 2 * maxWatched {
			other = other.Next()
			g.Remember(other) // the shared rate would not admit so many at once
			require.True(t, admit(other, true))
		}
		require.LessOrEqual(t, len(g.sources), maxWatched)
		time.Sleep(time.Minute)
		require.True(t, admit(netip.MustParseAddr("198.51.100.1"), false))
		require.Len(t, g.sources, 1, "idle sources expire")
		require.Len(t, g.held, 3, "only sources with unfinished handshakes")
	})
}

// TestNobodyWaitsInVain checks that the turns go to connections whose diallers are still waiting for the
// header, when 300 hosts dial at once.
func TestNobodyWaitsInVain(t *testing.T) {
	g, now, a := NewGate(), time.Now(), netip.MustParseAddr("10.0.0.1")
	for range 300 {
		_, wait := g.admit(a, &fakeConn{}, now)
		require.Less(t, wait, wire.HeaderTimeout)
		a = a.Next()
	}
	require.InDelta(t, bucketCapacity+int(maxWait/AcceptInterval), g.Handshakes(), 2)
	s, _ := g.admit(a, &fakeConn{}, now.Add(time.Second))
	require.NotNil(t, s, "refused connections use no turn")
}

// TestKnownAddressTakesASlot fills every slot from a different address.
func TestKnownAddressTakesASlot(t *testing.T) {
	g, now, a := NewGate(), time.Now(), netip.MustParseAddr("10.0.0.1")
	conns := make([]fakeConn, MaxHandshakes)
	var wait time.Duration
	for i := range conns {
		_, wait = g.admit(a, &conns[i], now)
		a, now = a.Next(), now.Add(AcceptInterval/2)
	}
	require.InDelta(t, (MaxHandshakes/2-bucketCapacity)*AcceptInterval, wait, float64(2*AcceptInterval), "the shared rate applies")
	s, _ := g.admit(a, &fakeConn{}, now)
	require.Nil(t, s)

	g.Remember(a)
	s, wait = g.admit(a, &fakeConn{}, now)
	require.NotNil(t, s)
	require.Zero(t, wait)
	require.True(t, conns[0].closed)
	require.Equal(t, MaxHandshakes, g.Handshakes())

	for range 2 * maxKnown {
		a = a.Next()
		g.Remember(a)
	}
	require.Len(t, g.known, maxKnown)
}
