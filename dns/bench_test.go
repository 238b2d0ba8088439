package dns

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func largeTable(b *testing.B, size int) *Table {
	table, _ := newTestTable(b, peer1, peer2)
	for i := range size {
		table.put(Entry{fmt.Sprintf("n%d.weave.local.", i), peer2, "c", addrOf(i), 0, 0})
	}
	return table
}

func BenchmarkLookup(b *testing.B) {
	table := largeTable(b, 10000)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, ok := table.Lookup("n77.weave.local."); !ok {
				b.Error("not found")
			}
		}
	})
}

func BenchmarkReverse(b *testing.B) {
	table := largeTable(b, 10000)
	b.ReportAllocs()
	for b.Loop() {
		if _, ok := table.Reverse(addrOf(77)); !ok {
			b.Fatal("not found")
		}
	}
}

func BenchmarkEncodeState(b *testing.B) {
	table := largeTable(b, 10000)
	s := receiver{table}.State()
	b.ReportAllocs()
	for b.Loop() {
		table.changes.Add(1)
		s.Encode()
	}
}

// BenchmarkReceiveState merges a state that holds no news, which is what most gossip is.
func BenchmarkReceiveState(b *testing.B) {
	table := largeTable(b, 10000)
	msgs := receiver{table}.State().Encode()
	require.Len(b, msgs, 1)
	b.SetBytes(int64(len(msgs[0])))
	b.ReportAllocs()
	for b.Loop() {
		if out, err := (receiver{table}).OnGossip(msgs[0]); out != nil || err != nil {
			b.Fatal("news")
		}
	}
}

// BenchmarkGrowth runs operations on one item among 3,000 and 30,000 names. A third of the names belong
// to one local owner, and the rest to one other peer.
func BenchmarkGrowth(b *testing.B) {
	const name = "new.weave.local."
	addr := addrOf(60_000)

	for _, size := range []int{3_000, 30_000} {
		table, bus := newTestTable(b, peer2, peer3)
		for i := range size {
			origin := []peer.Name{peer1, peer2, peer2}[i%3]
			table.put(Entry{fmt.Sprintf("n%d.weave.local.", i), origin, "c", addrOf(i), 0, 0})
		}
		table.put(Entry{"*.w.weave.local.", peer2, "c", addrOf(1), 0, 0})
		table.state.heard.Store(true)

		now := time.Unix(vectorClock, 0)
		table.cfg.Now = func() time.Time { return now }
		run := func(operation string, f func()) {
			b.Run(fmt.Sprint(operation, "/", size), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					f()
					bus.take()
				}
			})
		}

		run("weave-round", func() {
			now = now.Add(stateFresh)
			_, _ = receiver{table}.OnGossip(table.state.Encode()[0])
		})
		run("idle-round", func() { _, _ = table.state.Diff(table.state.Digest()) })
		run("lookup", func() { table.Lookup("n77.weave.local.") })
		run("wildcard", func() { table.Lookup("x.w.weave.local.") })
		run("reverse", func() { table.Reverse(addrOf(77)) })
		run("status", func() { table.Status() })
		run("register-unregister", func() {
			_ = table.Register(name, "c", addr)
			table.Unregister(Match{Name: name, Owner: "c"})
		})
		run("register-remove-owner", func() {
			_ = table.Register(name, "other", addr)
			table.Unregister(Match{Owner: "other"})
		})

		update := Entry{name, peer2, "c", addr, 0, 0}
		run("receive", func() {
			update.Version++
			update.Tombstone = update.Version % 2 * now.Unix()
			_, _ = receiver{table}.OnBroadcast(peer2, encode(now.Unix(), []Entry{update})[0])
		})

		delete(bus.known, peer3)
		run("departure", func() {
			table.put(Entry{name, peer3, "c", addr, 0, 0})
			receiver{table}.OnPeerGone(peer3)
		})
	}
}
