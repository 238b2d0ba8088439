package attach

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func TestChangedFollowsOnlyTheAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()
		table := newTable(s)
		att, assigned := workload.Record{
			ID: "web", Phase: workload.Running, Identity: workload.Identity{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}},
		}, time.Now()
		require.NoError(t, table.put(att, writeNow))

		time.Sleep(time.Second)
		att.MTU = 1400
		require.NoError(t, table.put(att, writeNow))
		require.Equal(t, assigned, table.Changed("web"))

		att.Addresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}
		require.NoError(t, table.put(att, writeNow))
		require.Equal(t, time.Now(), table.Changed("web"))

		require.NoError(t, table.put(workload.Record{ID: "web"}, writeNow))
		require.Zero(t, table.Changed("web"))
	})
}

func TestIndexesFollowTheRecords(t *testing.T) {
	table := newTable(nil)
	put := func(att workload.Record) { require.NoError(t, table.put(att, writeNow)) }
	ns := namespace.Identity{Inode: 1}
	one, two := netip.MustParsePrefix("10.32.0.1/12"), netip.MustParsePrefix("10.32.0.2/12")

	a, b := running("a", "pa"), running("b", "pb")
	a.Namespace = ns
	a.Addresses = []netip.Prefix{one}
	b.Namespace = ns
	put(b)
	put(a)
	put(running("vm", ""))
	require.Equal(t, []workload.Record{a, b}, table.withIdentity(ns))
	require.Empty(t, table.withIdentity(namespace.Identity{}), "unknown namespaces are not the same namespace")

	a.Addresses = []netip.Prefix{two}
	a.Namespace.Cookie = 7
	put(a)
	require.Empty(t, table.WithAddress(one.Addr()))
	require.Equal(t, []workload.Record{a}, table.WithAddress(two.Addr()))
	require.Equal(t, []workload.Record{b}, table.withIdentity(ns))

	put(workload.Record{ID: "a"})
	put(workload.Record{ID: "b"})
	require.Zero(t, len(table.byAddr)+len(table.byPort)+len(table.byNamespace))
}
