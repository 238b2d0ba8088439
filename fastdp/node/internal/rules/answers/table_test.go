package answers

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var start = time.Unix(1e9, 0)

func addrOf(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }

// TestEviction compares a Table with a plain list.
func TestEviction(t *testing.T) {
	var table Table
	var model []Record
	random, now := rand.New(rand.NewPCG(1, 2)), start
	for range 5 * Max {
		now = now.Add(time.Duration(random.IntN(100)) * time.Millisecond)
		r := Record{Key: Key{Name: fmt.Sprint(random.IntN(40), "."), Addr: addrOf(random.IntN(40))}, Expires: now.Add(time.Duration(20+random.IntN(900)) * time.Second)}
		if random.IntN(4) == 0 {
			r.Addr, r.Target = netip.Addr{}, r.Addr.String()+"."
		}
		_, evicted := table.Add(r, now)

		var want Key
		if i := slices.IndexFunc(model, func(m Record) bool { return m.Key == r.Key }); i >= 0 {
			r.Expires = slices.MaxFunc([]time.Time{r.Expires, model[i].Expires}, time.Time.Compare)
			model = slices.Delete(model, i, i+1)
		} else if len(model) >= Max {
			addrs := 0
			for i := range model {
				if model[i].Target == "" {
					addrs++
				}
			}
			expired := slices.IndexFunc(model, func(m Record) bool { return !m.Expires.After(now) })
			if expired >= 0 || (r.Addr.IsValid() && addrs >= Max) {
				i := expired
				if i < 0 {
					i = slices.IndexFunc(model, func(m Record) bool { return m.Addr.IsValid() })
				}
				want = model[i].Key
				model = slices.Delete(model, i, i+1)
			}
		}
		model = append(model, r)
		require.Equal(t, want, evicted)
	}
	require.Equal(t, model, slices.Collect(table.All()))
	indexed := 0
	for _, list := range table.byAddr {
		indexed += len(list)
	}
	for _, list := range table.byTarget {
		indexed += len(list)
	}
	require.Equal(t, len(model), indexed)
	require.Len(t, table.byKey, len(model))
}

// TestAliasesTakeNoRoomFromAddresses resolves names that each lead to a CDN.
func TestAliasesTakeNoRoomFromAddresses(t *testing.T) {
	var table Table
	expires := start.Add(time.Hour)
	resolve := func(i int) {
		name, target := fmt.Sprint("site", i, ".example."), fmt.Sprint("edge", i, ".cdn.example.")
		table.Add(Record{Key: Key{Name: name, Target: target}, Expires: expires}, start)
		table.Add(Record{Key: Key{Name: target, Addr: addrOf(i)}, Expires: expires}, start)
	}

	for i := range Max {
		resolve(i)
	}
	for i := range Max {
		require.Contains(t, table.NamesOf(addrOf(i), start), fmt.Sprint("site", i, ".example."))
	}

	for i := range 2 * MaxWithAliases {
		resolve(Max + i)
	}
	require.Equal(t, MaxWithAliases, table.Len())
	require.Equal(t, Max, table.addrs)
}

func TestEndlessAliases(t *testing.T) {
	var table Table
	for _, name := range []string{"a.test.", "b.test."} {
		table.Add(Record{Key: Key{Name: name, Target: "test.", Subtree: true}, Expires: start.Add(time.Hour)}, start)
	}
	require.Len(t, table.AliasesOf("www.test.", start), maxNames)
	require.Empty(t, table.AliasesOf("test.", start), "a DNAME record does not map its own name")
}

// BenchmarkAdd measures the worst case for a query: a full table, and a new name each time.
func BenchmarkAdd(b *testing.B) {
	var table Table
	names := make([]string, 2*Max)
	for i := range names {
		names[i] = fmt.Sprintf("n%d.example.com.", i)
	}
	for i := 0; b.Loop(); i++ {
		table.Add(Record{Key: Key{Name: names[i%len(names)], Addr: addrOf(1)}, Expires: start.Add(time.Hour)}, start)
	}
}
