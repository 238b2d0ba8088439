package attach

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
)

func TestIndexesFollowTheRecords(t *testing.T) {
	table, ns := newTable(nil), namespace.Identity{Inode: 1}
	one, two := netip.MustParsePrefix("10.32.0.1/12"), netip.MustParsePrefix("10.32.0.2/12")
	a, b := store.Attachment{ID: "a", Port: "pa", Namespace: ns, Addresses: []netip.Prefix{one}}, store.Attachment{ID: "b", Namespace: ns}
	for _, att := range []store.Attachment{b, a, {ID: "vm"}} {
		require.NoError(t, table.Put(att))
	}
	require.Equal(t, []store.Attachment{a, b}, table.withIdentity(ns))
	require.Empty(t, table.withIdentity(namespace.Identity{}), "unknown namespaces are not the same namespace")

	a.Addresses, a.Namespace.Cookie = []netip.Prefix{two}, 7
	require.NoError(t, table.Put(a))
	require.Empty(t, table.WithAddress(one.Addr()))
	require.Equal(t, []store.Attachment{a}, table.WithAddress(two.Addr()))
	require.Equal(t, []store.Attachment{b}, table.withIdentity(ns))

	require.NoError(t, table.Delete("a"))
	require.NoError(t, table.Delete("b"))
	require.Zero(t, len(table.byAddr)+len(table.byPort)+len(table.byNamespace))
}
