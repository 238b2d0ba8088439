package balancer

import (
	"net/netip"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const tableName = "overweave-services"

type services = map[netip.Addr][]netip.Addr

func tableIn(ns *namespace.Handle) *nft.Table {
	return nft.NewTable(nftables.TableFamilyINet, tableName, ns.Fd())
}

func generation(ns *namespace.Handle) uint32 {
	n, _ := nft.Generation(ns.Fd())
	return n
}

func hasTable(ns *namespace.Handle) bool {
	chains, _ := tableIn(ns).Chains()
	return len(chains) > 0
}

// TestRemoval checks that the table of a client that has left is removed in the end. The subtests must
// not run in parallel, because the limit of open files applies to the whole process.
func TestRemoval(t *testing.T) {
	setUp := func(t *testing.T) (b *Balancer, path string, ns *namespace.Handle) {
		host, err := labtest.New(t).Host("client")
		require.NoError(t, err)
		ns, err = namespace.Open(host.Path())
		require.NoError(t, err)
		t.Cleanup(func() { _ = ns.Close() })
		b = new(Balancer)
		web := services{netip.MustParseAddr("10.96.0.1"): {netip.MustParseAddr("10.32.0.1")}}
		require.NoError(t, b.Apply([]Client{{NetNS: host.Path(), Services: web}}))
		require.True(t, hasTable(ns))
		return b, host.Path(), ns
	}
	requireRemoved := func(t *testing.T, b *Balancer, ns *namespace.Handle) {
		require.NoError(t, b.Apply(nil))
		require.False(t, hasTable(ns))
		require.Empty(t, b.engine.Status())
	}

	t.Run("after the namespace could not be opened", func(t *testing.T) {
		b, _, ns := setUp(t)
		var limit unix.Rlimit
		require.NoError(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
		require.NoError(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}))
		err := b.Apply(nil)
		require.NoError(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit))
		require.ErrorIs(t, err, unix.EMFILE)
		require.True(t, hasTable(ns))
		requireRemoved(t, b, ns)
	})
	t.Run("after the kernel has refused", func(t *testing.T) {
		b, _, ns := setUp(t)
		_, err := tableIn(ns).Remove()
		require.NoError(t, err)
		release, err := nft.Own(nftables.TableFamilyINet, "overweave-services", ns.Fd(), func(*nft.Batch) {})
		require.NoError(t, err)
		require.Error(t, b.Apply(nil))
		require.Error(t, b.Apply(nil), "the removal is retried")
		release()
		requireRemoved(t, b, ns)
	})
	t.Run("after Forget", func(t *testing.T) {
		b, path, ns := setUp(t)
		b.Forget(path)
		requireRemoved(t, b, ns)
	})
}
