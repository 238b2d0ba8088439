package dns

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// TestHold: the names of a peer are answered while its program restarts, and end if it does not return.
func TestHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := &recorder{self: peer1, known: map[peer.Name]bool{peer2: true}}
		table, err := New(Config{Bus: bus, Hold: 30 * time.Second})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- table.Run(ctx) }()
		synctest.Wait()
		table.put(Entry{"n.weave.local.", peer2, "c", addrOf(1), 0, 0})
		join := func(is bool) {
			table.membership.Lock() // Run asks for members, too
			defer table.membership.Unlock()
			bus.known[peer2] = is
		}
		leave := func() {
			join(false)
			receiver{table}.OnPeerGone(peer2)
			synctest.Wait()
		}
		there := func() bool {
			_, ok := table.Lookup("n.weave.local")
			return ok
		}
		leave()
		time.Sleep(20 * time.Second)
		require.True(t, there())
		join(true)
		time.Sleep(time.Minute)
		require.True(t, there(), "it is back")
		leave()
		time.Sleep(29 * time.Second)
		require.True(t, there())
		time.Sleep(2 * time.Second)
		require.False(t, there())
		cancel()
		require.NoError(t, <-done)
	})
}

// TestHeldNameElsewhere: a name is on two hosts, one of which fails. Only the address of the other one is answered.
func TestHeldNameElsewhere(t *testing.T) {
	bus := &recorder{self: peer1, known: map[peer.Name]bool{peer2: true, peer3: true}}
	table, err := New(Config{Bus: bus, Hold: 30 * time.Second})
	require.NoError(t, err)
	require.NoError(t, table.run.Begin()) // as if Run were running; the hold outlasts the test
	table.put(Entry{"n.weave.local.", peer2, "c", addrOf(1), 0, 0}, Entry{"n.weave.local.", peer3, "c", addrOf(2), 0, 0})
	answers := func(want ...netip.Addr) {
		t.Helper()
		addrs, ok := table.Lookup("n.weave.local")
		require.True(t, ok)
		require.Equal(t, want, addrs)
	}
	answers(addrOf(1), addrOf(2))
	receiver{table}.OnPeerGone(peer2)
	answers(addrOf(2))
	receiver{table}.OnPeerGone(peer3)
	answers(addrOf(1), addrOf(2))
	receiver{table}.OnPeerJoined(peer2)
	answers(addrOf(1))
}

type ignore struct{ gossip.Sender }

func (ignore) Gossip(gossip.Data) {}

// TestReady: a new table knows that a name does not exist once a neighbour has sent its table, or after some seconds without one.
func TestReady(t *testing.T) {
	now := time.Unix(vectorClock, 0)
	bus := &recorder{self: peer1, known: map[peer.Name]bool{}}
	table, err := New(Config{Bus: bus, Now: func() time.Time { return now }})
	require.NoError(t, err)
	require.False(t, table.Ready())
	_, err = receiver{table}.OnGossip(encode(vectorClock, []Entry{{"n.weave.local.", peer2, "c", addrOf(1), 0, 0}})[0])
	require.NoError(t, err)
	require.False(t, table.Ready(), "its origin is not known yet")
	bus.known[peer2] = true
	table.state.sender = ignore{}
	receiver{table}.OnPeerJoined(peer2)
	require.True(t, table.Ready())

	table, err = New(Config{Bus: bus, Now: func() time.Time { return now }})
	require.NoError(t, err)
	now = now.Add(learnTime)
	require.True(t, table.Ready())
}

// TestKeep: a peer that restarts takes over what others remember of it, if that is still right.
func TestKeep(t *testing.T) {
	bus := &recorder{self: peer1, known: map[peer.Name]bool{}}
	table, err := New(Config{Bus: bus, Now: func() time.Time { return time.Unix(vectorClock, 0) }, Keep: func(e Entry) bool { return e.Owner == "there" }})
	require.NoError(t, err)
	_, err = receiver{table}.OnGossip(encode(vectorClock, []Entry{
		{"a.weave.local.", peer1, "gone", addrOf(1), 3, 0}, {"b.weave.local.", peer1, "there", addrOf(2), 3, 0},
	})[0])
	require.NoError(t, err)
	_, ok := table.Lookup("a.weave.local")
	require.False(t, ok)
	_, ok = table.Lookup("b.weave.local")
	require.True(t, ok)
	require.Len(t, bus.take(), 1, "the withdrawal")
	require.Equal(t, 1, table.Unregister(Match{Owner: "there"}))
}
