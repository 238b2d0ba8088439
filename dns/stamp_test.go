package dns

import (
	"encoding/hex"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStampsOfWeaveNet(t *testing.T) {
	for _, v := range loadVectors(t).Gob {
		msg, err := hex.DecodeString(v.Hex)
		require.NoError(t, err)
		theirs, ok := findStamp(msg)
		require.True(t, ok, v.Name)
		require.Equal(t, v.Decoded.Timestamp, theirs.at(), v.Name)

		ours, ok := findStamp(encode(vectorClock+1, newRun(entriesOf(v.Decoded.Entries)))[0])
		require.True(t, ok, v.Name)
		require.True(t, ours.sameEntries(theirs), v.Name)
	}
}

func TestRestamp(t *testing.T) {
	const year2040 = 2208988800
	message := func(at int64) [][]byte { return encode(at, []Entry{webEntry}) }

	original := message(vectorClock)
	require.Equal(t, message(vectorClock+30), restamp(original, vectorClock+30))
	require.Equal(t, message(vectorClock), original, "the bus may still be sending the original")
	require.Equal(t, message(year2040+1), restamp(message(year2040), year2040+1))

	require.Nil(t, restamp(original, year2040), "the timestamp needs another byte")
	require.Nil(t, restamp(original, -1))
}

func TestIdleRoundWithoutDigestsHandlesNoEntries(t *testing.T) {
	var entries []Entry
	for i := range 1000 {
		entries = append(entries, Entry{fmt.Sprintf("n%d.weave.local.", i), peer2, "c", addrOf(i), 0, 0})
	}
	table := tableWith(t, entries...)
	now := time.Unix(vectorClock, 0)
	table.cfg.Now = func() time.Time { return now }
	theirs := table.state.Encode()[0]

	allocations := testing.AllocsPerRun(5, func() {
		now = now.Add(stateFresh)
		table.state.Encode()
		forward, err := receiver{table}.OnGossip(theirs)
		if forward != nil || err != nil {
			t.Errorf("got %v and %v", forward, err)
		}
	})
	require.Less(t, allocations, 10.0)

	sent := read(t, table.state)
	require.Equal(t, now.Unix(), sent.At)
	require.ElementsMatch(t, entries, sent.Entries)

	now = now.Add(MaxSkew)
	_, err := receiver{table}.OnGossip(theirs)
	require.NoError(t, err)
	require.EqualValues(t, 1, table.Status().Skewed)
}

func TestOutdatedEncodingIsNotUsed(t *testing.T) {
	removed := webEntry
	removed.Origin, removed.Tombstone = peer3, vectorClock
	table := tableWith(t, webEntry, removed)
	table.state.Encode()

	later := time.Unix(vectorClock+tombstoneAge+1, 0)
	table.cfg.Now = func() time.Time { return later }
	require.Equal(t, []Entry{webEntry}, read(t, table.state).Entries, "the tombstone has expired")

	msg := table.state.Encode()[0]
	table.recs.dropOrigin(peer2, 1)
	forward, err := receiver{table}.OnGossip(msg)
	require.NoError(t, err)
	require.Equal(t, []Entry{webEntry}, read(t, forward).Entries, "the message is new again")
}

func FuzzStamp(f *testing.F) {
	f.Add(encode(vectorClock, nil)[0])
	f.Add(encode(vectorClock, []Entry{webEntry})[0])
	f.Fuzz(func(t *testing.T, msg []byte) {
		before, ok := findStamp(msg)
		copies := restamp([][]byte{msg}, vectorClock)
		if copies == nil {
			return
		}
		require.True(t, ok)

		after, ok := findStamp(copies[0])
		require.True(t, ok)
		require.EqualValues(t, vectorClock, after.at())
		require.True(t, after.sameEntries(before))
	})
}
