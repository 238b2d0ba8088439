package dns

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSearchAgreesWithAScan compares the indexes with a scan of all entries, while names come and go.
func TestSearchAgreesWithAScan(t *testing.T) {
	table, err := New(Config{})
	require.NoError(t, err)

	random := rand.New(rand.NewPCG(1, 2))
	names := []string{"db", "DB.shop", "db.shop.eu", "db.lab", "dbx", "*.db", "shop"}
	texts := []string{"db", "Db.", "db.shop", "db.sh", "db.weave.local", "db.shop.weave", "*", "shop", "10.0.0.1", ""}
	for range 200 {
		name := names[random.IntN(len(names))] + ".weave.local"
		addr := netip.AddrFrom4([4]byte{10, 0, 0, byte(1 + random.IntN(2))})
		owner := fmt.Sprint(random.IntN(2))
		if random.IntN(4) > 0 {
			require.NoError(t, table.Register(name, owner, addr))
			require.NoError(t, table.SetHealth(owner, addr, Unhealthy))
		} else {
			table.Unregister(Match{Owner: owner})
		}

		live := slices.DeleteFunc(table.Entries(), func(e Entry) bool { return !e.Live() })
		require.ElementsMatch(t, live, table.EntriesFrom(table.self))
		for _, text := range texts {
			want := slices.DeleteFunc(slices.Clone(live), func(e Entry) bool {
				return e.Addr.String() != text && !strings.HasPrefix(lower(e.Hostname), lower(strings.TrimSuffix(text, "."))+".")
			})
			require.ElementsMatch(t, want, table.Search(text), text)
		}
	}

	table.UnregisterAll()
	require.Empty(t, table.recs.nested)
}
