package flowlog

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

type entry = conntrack.Entry

// rig is a tracker with a clock that advances by one second in each scan.
type rig struct {
	*tracker
	now     time.Time
	updates []Update
}

func newRig(c Config, existing ...entry) *rig {
	r := &rig{now: time.Unix(1000, 0)}
	c.Report = func(u Update) { r.updates = append(r.updates, u) }
	recorder, _ := New(Config{Bridge: "b", Select: c.Select, Report: c.Report, MaxConnections: c.MaxConnections})
	r.tracker = newTracker(recorder.cfg)
	r.scan(existing...)
	return r
}

func (r *rig) scan(entries ...entry) {
	r.now = r.now.Add(time.Second)
	r.beginScan(r.now)
	for _, e := range entries {
		r.scanned(&e)
	}
	r.endScan()
}

// take returns the updates since the previous call.
func (r *rig) take() (list []Update) {
	list, r.updates = r.updates, nil
	return list
}

func tcpEntry(port uint16, sent uint64) entry {
	client, server := netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), port), netip.MustParseAddrPort("10.0.0.2:80")
	return entry{
		Key:   conntrack.Key{Original: conntrack.Tuple{Source: client, Destination: server, Protocol: 6}},
		Reply: conntrack.Tuple{Source: server, Destination: client, Protocol: 6},
		Sent:  conntrack.Counters{Packets: sent / 100, Bytes: sent}, Replied: true,
	}
}

func closed(e entry) entry {
	e.TCPState = 7 // TIME_WAIT
	return e
}

func TestLifeOfAConnection(t *testing.T) {
	r := newRig(Config{})
	r.scan(tcpEntry(1, 100))
	r.scan(tcpEntry(1, 100)) // idle
	r.scan(tcpEntry(1, 300))
	r.scan(closed(tcpEntry(1, 400)))
	r.scan(closed(tcpEntry(1, 400)))
	r.destroy(new(tcpEntry(1, 400)), r.now)

	got := r.take()
	require.Len(t, got, 3)
	for i, want := range []struct {
		first, open bool
		delta       uint64
		end         int64
	}{{true, true, 100, 1002}, {false, true, 200, 1004}, {false, false, 100, 1004}} {
		u := got[i]
		require.Equal(t, []any{want.first, want.open, want.delta, want.end}, []any{u.First, u.Open, u.SentDelta.Bytes, u.End.Unix()}, i)
		require.Equal(t, []any{got[0].ID, int64(1002)}, []any{u.ID, u.Start.Unix()})
	}
	require.Empty(t, r.known)
}

func TestFullTableReportsAtDestruction(t *testing.T) {
	r := newRig(Config{MaxConnections: 1})
	r.scan(tcpEntry(1, 100), tcpEntry(2, 100))
	require.Len(t, r.take(), 1)
	require.Len(t, r.known, 1)
	r.destroy(new(tcpEntry(2, 500)), r.now)
	got := r.take()
	require.Len(t, got, 1)
	require.True(t, got[0].First && !got[0].Open)
	require.EqualValues(t, 500, got[0].SentDelta.Bytes)
}

func TestLostEventEndsAfterTwoScans(t *testing.T) {
	r := newRig(Config{})
	r.scan(tcpEntry(1, 100))
	r.scan()
	require.Len(t, r.take(), 1, "one scan may skip an entry")
	r.scan()
	got := r.take()
	require.Len(t, got, 1)
	require.False(t, got[0].Open)
	require.Equal(t, "10.0.0.2", got[0].Destination.Addr.String())
	require.Empty(t, r.known)
}

func TestStalePageDoesNotRepeatAConnection(t *testing.T) {
	r := newRig(Config{})
	e := tcpEntry(1, 100)
	r.beginScan(r.now)
	r.destroy(&e, r.now)
	r.scanned(&e)
	r.endScan()
	require.Len(t, r.take(), 1)
}

func TestTrafficOfAPreviousRunIsNoDelta(t *testing.T) {
	r := newRig(Config{}, tcpEntry(1, 1000), closed(tcpEntry(2, 1000)))
	r.destroy(new(tcpEntry(2, 1000)), r.now)
	r.scan(tcpEntry(1, 1100))
	got := r.take()
	require.Len(t, got, 2)
	require.Equal(t, []uint64{0, 100, 1100}, []uint64{got[0].SentDelta.Bytes, got[1].SentDelta.Bytes, got[1].Sent.Bytes})
}

func TestTranslationAndSelection(t *testing.T) {
	r := newRig(Config{Select: func(r *Record) bool { return r.Source.Port == 1 }})
	e := tcpEntry(1, 100)
	e.Original.Destination, e.Reply.Destination = netip.MustParseAddrPort("10.96.0.1:443"), netip.MustParseAddrPort("10.0.0.9:7")
	r.scan(e, tcpEntry(2, 100))
	r.destroy(new(tcpEntry(2, 100)), r.now)
	got := r.take()
	require.Len(t, got, 1)
	require.Equal(t, "10.96.0.1:443", got[0].Service.Addr.String())
	require.Equal(t, "10.0.0.9:7", got[0].SourceNAT.String())
	require.Equal(t, Endpoint{Addr: netip.MustParseAddr("10.0.0.2"), Port: 80}, got[0].Destination)
}

// handleEvent returns a function that reports one short connection.
func handleEvent(t testing.TB) func() {
	r, sample, now := newRig(Config{Select: func(*Record) bool { return true }}), closed(tcpEntry(1, 300)), time.Now()
	r.report = func(u Update) {
		if u.Sent != (Counters{Packets: 3, Bytes: 300}) {
			t.Fatal(u.Sent)
		}
	}
	return func() {
		e := sample
		r.destroy(&e, now)
	}
}

func TestEventsDoNotAllocate(t *testing.T) { require.Zero(t, testing.AllocsPerRun(10, handleEvent(t))) }

func BenchmarkEvent(b *testing.B) {
	handle := handleEvent(b)
	for b.Loop() {
		handle()
	}
}
