package nameservice

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// newManualNames returns the manual names of a host that has stored count names. The test calls exchange itself.
func newManualNames(tb testing.TB, count int) *manualNames {
	state, err := store.Open(nodeext.Prefix(tb.TempDir() + "/"))
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, state.Close()) })

	shared, err := gossip.NewMap(gossip.MapConfig{Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1}), Channel: "copies"})
	require.NoError(tb, err)

	n := &Service{cfg: Config{Store: state, Log: slog.New(slog.DiscardHandler)}}
	n.Table, err = dns.New(dns.Config{})
	require.NoError(tb, err)

	var stored []store.Name
	for i := range count {
		stored = append(stored, numberedName(i))
	}
	require.NoError(tb, state.PutNames(stored...))

	n.manual = n.openManualNames(shared, 1, stored)
	n.manual.markAll()
	require.NoError(tb, n.manual.exchange())
	return n.manual
}

func numberedName(i int) store.Name {
	return store.Name{Name: fmt.Sprintf("n%d.weave.local.", i), Owner: "weave:extern", Addr: netip.MustParseAddr("192.0.2.1")}
}

// toggle adds a name as a user does, or removes it if it exists.
func (m *manualNames) toggle(tb testing.TB, record store.Name) {
	if _, stored := m.service.cfg.Store.LookupName(record.Key()); stored {
		require.NoError(tb, m.service.cfg.Store.DeleteNames([]store.Name{record}))
		m.service.noteManual([]store.Name{record})
		return
	}
	require.NoError(tb, m.service.Add(record.Name, record.Owner, record.Addr))
}

func TestExchangeOfChangesEqualsFullExchange(t *testing.T) {
	const count = 6
	m := newManualNames(t, count)
	copies := func() map[string][]byte { return maps.Collect(m.shared.Prefix(m.prefix)) }
	receive := func(key string, value []byte) {
		require.NoError(t, m.shared.Set(m.prefix+key, value))
		m.changes.markCopy(m.prefix + key)
	}

	r := rand.New(rand.NewPCG(1, 1))
	for step := range 100 {
		for i := range 1 + r.IntN(3) {
			record, key := numberedName(r.IntN(count+2)), fmt.Sprint(step, "/", i)
			switch r.IntN(4) {
			case 0:
				m.toggle(t, record)
			case 1: // a copy of a previous run, which may be earlier or later
				version := m.latest[record.Key()].Version + r.Int64N(5) - 2
				value, _ := json.Marshal(manualName{Record: record, Version: version, Removed: r.IntN(2) == 0})
				receive(key, value)
			case 2:
				receive(key, []byte("invalid"))
			case 3: // a copy expires
				keys := slices.Sorted(maps.Keys(copies()))
				expired := keys[r.IntN(len(keys))]
				require.NoError(t, m.shared.Delete(expired))
				m.changes.markCopy(expired)
			}
		}
		require.NoError(t, m.exchange())

		published := map[string]manualName{}
		for _, value := range copies() {
			name, _ := decodeManualName(value)
			published[name.Record.Key()] = name
			_, stored := m.service.cfg.Store.LookupName(name.Record.Key())
			require.Equal(t, !name.Removed, stored, "step %d", step)
		}
		require.Equal(t, m.latest, published, "step %d", step)
		require.Len(t, copies(), len(published), "step %d", step)

		before := copies()
		m.markAll()
		require.NoError(t, m.exchange())
		require.Equal(t, before, copies(), "step %d", step)
	}
}

func TestCostOfOneManualName(t *testing.T) {
	allocations := func(count int) float64 {
		m := newManualNames(t, count)
		return testing.AllocsPerRun(10, func() {
			m.toggle(t, numberedName(0))
			require.NoError(t, m.exchange())
		})
	}
	require.Less(t, allocations(1000), 2*allocations(100))
}

func BenchmarkOneManualName(b *testing.B) {
	for _, count := range []int{300, 3000} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			m := newManualNames(b, count)
			b.ReportAllocs()
			for b.Loop() {
				m.toggle(b, numberedName(0))
				require.NoError(b, m.exchange())
			}
		})
	}
}

func FuzzManualName(f *testing.F) {
	f.Add([]byte(`{"record":{"Name":"db.weave.local","Owner":"weave:extern","Addr":"192.0.2.1"},"version":7}`))
	f.Add([]byte(`{"record":{"Owner":"weave:extern"},"version":7,"removed":true}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		name, valid := decodeManualName(data)
		if !valid {
			return
		}
		require.NotEmpty(t, name.Record.Name, "its removal would match all names")

		encoded, err := json.Marshal(name)
		require.NoError(t, err)
		again, _ := decodeManualName(encoded)
		require.Equal(t, name, again)
	})
}
