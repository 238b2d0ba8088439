package fdb

import (
	"encoding/binary"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	here  peer.Name = 0x020000000001
	there peer.Name = 0x020000000002
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func testMAC(i int) overlay.MAC {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], uint64(i))
	return overlay.MAC{2, b[3], b[4], b[5], b[6], b[7]}
}

func TestMACTableLearnsAndMoves(t *testing.T) {
	var db table
	m := testMAC(1)
	requireAt := func(want peer.Name) {
		t.Helper()
		at, known := db.Lookup(m)
		require.Equal(t, want != 0, known)
		require.Equal(t, want, at)
	}
	requireAt(0)
	require.True(t, db.learn(m, there, epoch, true))
	requireAt(there)
	require.False(t, db.learn(m, here, epoch, false), "captured here, but known there")
	requireAt(there)
	require.True(t, db.learn(m, here, epoch, true))
	requireAt(here)
	require.True(t, db.learn(m, here, epoch, false))
	requireAt(here)

	group := overlay.MAC{1, 0, 0x5e, 0, 0, 1}
	require.True(t, db.learn(group, there, epoch, true))
	_, known := db.Lookup(group)
	require.False(t, known, "a group address belongs to no station")
	require.Len(t, db.list(), 1)
}

func TestMACTableAges(t *testing.T) {
	f := New(here, nil)
	f.learn(testMAC(1), there, epoch, true)
	f.learn(testMAC(2), there, epoch, true)
	f.learn(testMAC(2), there, epoch.Add(macRefreshGap+1), true)
	f.learn(testMAC(3), here, epoch.Add(time.Minute), true)

	f.Expire(epoch.Add(MaxAge), keepNone)
	require.Len(t, f.list(), 3, "ten minutes old, not older")
	f.Expire(epoch.Add(MaxAge+1), keepNone)
	require.Equal(t, []overlay.MAC{testMAC(2), testMAC(3)}, macsOf(f))
	f.ForgetPeer(there)
	require.Equal(t, []overlay.MAC{testMAC(3)}, macsOf(f))
	require.Equal(t, epoch.Add(time.Minute).UnixNano(), f.list()[0].LastSeen.UnixNano())
	f.Expire(epoch.Add(MaxAge+time.Minute+1), keepNone)
	require.Empty(t, f.list())
}

// TestMACTableClockSetBack: the clock is set back by an hour. Stations still move to this host, and entries still expire.
func TestMACTableClockSetBack(t *testing.T) {
	f := New(here, nil)
	f.LearnRemote(epoch, testMAC(1), there)
	f.LearnRemote(epoch, testMAC(2), there)
	f.LearnRemote(epoch, testMAC(3), there)
	now := epoch.Add(-time.Hour)
	require.True(t, f.LearnLocal(now, testMAC(1)))
	f.LearnRemote(now, testMAC(2), there)
	f.Expire(now, keepNone)
	require.Equal(t, []overlay.MAC{testMAC(1), testMAC(2)}, macsOf(f))
}

type listed struct {
	MAC      overlay.MAC
	Peer     peer.Name
	LastSeen time.Time
}

func (t *table) list() (list []listed) {
	t.Each(func(m overlay.MAC, at peer.Name, seen time.Time) { list = append(list, listed{m, at, seen}) })
	slices.SortFunc(list, func(a, b listed) int { return slices.Compare(a.MAC[:], b.MAC[:]) })
	return list
}

func macsOf(f *FDB) (out []overlay.MAC) {
	for _, e := range f.list() {
		out = append(out, e.MAC)
	}
	return out
}

func TestMACTableIsBounded(t *testing.T) {
	labtest.Heavy(t)
	var db table
	db.learn(testMAC(0), there, epoch, true)
	for i := range 2 * MaxEntries {
		require.True(t, db.learn(testMAC(i), there, epoch, true))
	}
	require.Len(t, db.list(), MaxEntries)
	at, known := db.Lookup(testMAC(0))
	require.True(t, known)
	require.Equal(t, there, at)
	require.True(t, db.learn(testMAC(0), here, epoch, true), "a full table still moves stations")
	at, _ = db.Lookup(testMAC(0))
	require.Equal(t, here, at)
}

// TestMACTableIsShared: two peers invent addresses. Stations of other peers are still learned, and after a while those of
// these peers too.
func TestMACTableIsShared(t *testing.T) {
	var db table
	var changes int
	db.changed = func(overlay.MAC) { changes++ }
	const third peer.Name = 0x020000000003
	inShard := func(i int) overlay.MAC { return overlay.MAC{2, byte(i >> 8), byte(i)} } // all in one
	knows := func(i int, p peer.Name) bool {
		at, known := db.Lookup(inShard(i))
		return known && at == p
	}
	now := epoch
	for i := range 2 * maxPerShard {
		db.learn(inShard(i), there, now, true)
	}
	require.Equal(t, maxPerShard, changes)
	now = now.Add(time.Second)
	for i := range 16 {
		db.learn(inShard(1000+i), third, now, true)
		require.True(t, knows(1000+i, third))
	}
	require.Equal(t, maxPerShard+2*16, changes, "who left is told as well")
	for i := range 2 * maxPerShard {
		db.learn(inShard(2000+i), here, now, false)
	}
	counts := map[peer.Name]int{}
	for _, e := range db.list() {
		counts[e.Peer]++
	}
	require.Equal(t, 16, counts[third], "who has few keeps them")
	require.Equal(t, 120, counts[here])
	require.Equal(t, 120, counts[there])

	const late = 5000
	db.learn(inShard(late), here, now, false)
	require.False(t, knows(late, here))
	now = now.Add(macIdle)
	db.learn(inShard(late), here, now, false)
	require.True(t, knows(late, here), "in the place of one that is silent")
	db.learn(overlay.MAC{}, here, now, false)
	_, known := db.Lookup(overlay.MAC{})
	require.False(t, known)
}

// TestMACTableConcurrency has readers, learners, movers and forgetters at once; the race detector does the rest.
func TestMACTableConcurrency(t *testing.T) {
	f := New(here, nil)
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			for i := range 2000 {
				m := testMAC(i % 100)
				now := epoch.Add(time.Duration(i) * time.Second)
				switch g {
				case 0:
					f.Admit(now, m, here)
					f.LearnLocal(now, m)
				case 1:
					f.Refresh(m, there, now)
					f.LearnRemote(now, m, there)
				case 2:
					f.Expire(now, keepNone)
				case 3:
					f.list()
					f.ForgetPeer(there)
				}
			}
		})
	}
	wg.Wait()
	for _, e := range f.list() {
		require.Contains(t, []peer.Name{here, there}, e.Peer)
	}
}

// TestMACTableCapturedRace: of two peers that claim a new station at once, capture never takes it from the other.
func TestMACTableCapturedRace(t *testing.T) {
	for i := range 200 {
		var db table
		var wg sync.WaitGroup
		var took bool
		wg.Go(func() { db.learn(testMAC(i), there, epoch, true) })
		wg.Go(func() { took = db.learn(testMAC(i), here, epoch, false) })
		wg.Wait()
		at, _ := db.Lookup(testMAC(i))
		if !took {
			require.Equal(t, there, at)
		}
		require.Equal(t, there, at, "what came over a link moves it in either order")
	}
}

func TestExpireKeepsTheNewest(t *testing.T) {
	f := New(here, nil)
	for i := range maxKept + 2 {
		f.learn(testMAC(i), there, epoch.Add(time.Duration(i)), true)
	}
	f.learn(testMAC(maxKept+2), here, epoch.Add(time.Minute), true)
	f.Expire(epoch.Add(24*time.Hour), func(at peer.Name) bool { return at == there })
	require.Len(t, f.list(), maxKept)
	for _, gone := range []int{0, 1, maxKept + 2} {
		_, known := f.Lookup(testMAC(gone))
		require.False(t, known, gone)
	}
}

func keepNone(peer.Name) bool { return false }
