package dns

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

func TestWhichUpdatesCanWait(t *testing.T) {
	const web, db = "web.weave.local.", "db.weave.local."
	entry := func(name string, origin peer.Name, addr int) Entry {
		return Entry{Hostname: name, Origin: origin, Owner: "c", Addr: addrOf(addr)}
	}
	removed := func(e Entry) Entry {
		e.Version++
		e.Tombstone = vectorClock
		return e
	}
	restored := func(e Entry) Entry {
		e.Version += 2
		return e
	}
	old := entry(web, peer3, 1)

	for what, test := range map[string]struct {
		known   []Entry
		failed  bool // peer3 has left
		update  []Entry
		canWait bool
	}{
		"a new name":             {update: []Entry{entry(web, peer2, 2)}, canWait: true},
		"another replica":        {known: []Entry{old}, update: []Entry{entry(web, peer2, 2)}, canWait: true},
		"a reused address":       {known: []Entry{removed(old)}, update: []Entry{entry(db, peer3, 1)}, canWait: true},
		"a reverse name":         {known: []Entry{old}, update: []Entry{entry("~ptr."+web+"invalid.", peer3, 1)}, canWait: true},
		"a tombstone":            {known: []Entry{old}, update: []Entry{removed(old)}},
		"a name and a tombstone": {known: []Entry{old}, update: []Entry{entry(db, peer2, 2), removed(old)}},
		"a changed address":      {known: []Entry{old, removed(old)}, update: []Entry{entry(web, peer3, 2)}},
		"a restored name":        {known: []Entry{removed(old)}, update: []Entry{restored(old)}},
		"a move":                 {known: []Entry{old}, update: []Entry{entry(web, peer2, 1)}},
		"a failover":             {known: []Entry{old}, failed: true, update: []Entry{entry(web, peer2, 2)}},
		"a failed health check":  {known: []Entry{old}, update: []Entry{entry(unhealthyName, peer3, 1)}},
		"a shadowed wildcard":    {known: []Entry{entry("~*."+web, peer3, 1)}, update: []Entry{entry("a."+web, peer2, 2)}},
	} {
		for _, asBroadcast := range []bool{true, false} {
			table, _ := newTestTable(t, peer2, peer3)
			r := receiver{table}
			for _, e := range test.known {
				_, err := r.OnGossip(newDelta(vectorClock, []Entry{e}).Encode()[0])
				require.NoError(t, err)
			}
			table.noteLeft(peer3, test.failed)

			receive := r.OnGossip
			if asBroadcast {
				receive = func(msg []byte) (gossip.Data, error) { return r.OnBroadcast(peer2, msg) }
			}
			forward, err := receive(newDelta(vectorClock, test.update).Encode()[0])
			require.NoError(t, err)
			require.NotNil(t, forward, what)
			require.Equal(t, test.canWait, gossip.CanWait(forward), what)
		}
	}
}

func TestMergedUpdatesCanWaitOnlyIfBothCan(t *testing.T) {
	table, bus := newTestTable(t)
	require.NoError(t, table.Register("a.weave.local", "a", addrOf(1)))
	require.NoError(t, table.Register("b.weave.local", "b", addrOf(2)))
	table.Unregister(Match{Owner: "a"})

	sent := bus.take()
	first, second, removal := sent[0], sent[1], sent[2]
	require.True(t, gossip.CanWait(first.Merge(second)))
	require.False(t, gossip.CanWait(second.Merge(removal)))
	require.False(t, gossip.CanWait(removal.Merge(second)))
	require.False(t, gossip.CanWait(first.Merge(table.state)))

	table.expire(vectorClock + 2*ownTombstoneAge)
	require.Empty(t, table.recs.tombstones)
}
