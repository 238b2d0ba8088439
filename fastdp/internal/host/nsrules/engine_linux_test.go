package nsrules

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const patience = 30 * time.Second

var virtual = netip.MustParseAddr("10.96.0.1")

func backend(n byte) []netip.Addr { return []netip.Addr{netip.AddrFrom4([4]byte{10, 32, 0, n})} }

// sandbox is a namespace whose path is a symbolic link.
type sandbox struct {
	*testing.T
	namespace.Ref
	ns *namespace.Handle
}

func newSandbox(t *testing.T) sandbox {
	host, err := labtest.New(t).Host("client")
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "netns")
	require.NoError(t, os.Symlink(host.Path(), path))
	s := sandbox{T: t}
	s.Ref, err = namespace.Identify(path)
	require.NoError(t, err)
	s.ns, err = s.Open()
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.ns.Close() })
	return s
}

func (s sandbox) client(n byte) Client {
	return Client{Namespace: s.Ref, Services: Services{}.With(Service{Virtual: virtual, Backends: backend(n)})}
}

func (s sandbox) table() *nft.Table {
	return nft.NewTable(nftables.TableFamilyINet, servicesTable, s.ns.Fd())
}

func (s sandbox) chains() []string {
	chains, err := s.table().Chains()
	require.NoError(s, err)
	return chains
}

func (s sandbox) requireBackend(n byte) {
	s.Helper()
	elements, err := s.table().Elements(mapName(nft.IPv4, 1))
	require.NoError(s, err)
	require.Len(s, elements, 1)
	require.Equal(s, backend(n)[0].AsSlice(), elements[0].Val)
}

func newEngine(t *testing.T) *Engine {
	e := new(Engine)
	t.Cleanup(func() { require.NoError(t, e.Close()) })
	return e
}

func TestSlowNamespace(t *testing.T) {
	e, slow, quick := newEngine(t), newSandbox(t), newSandbox(t)
	proceed, entered := make(chan struct{}), new(atomic.Int32)
	release := sync.OnceFunc(func() { close(proceed) })
	defer release()
	e.patience = time.Millisecond
	e.open = func(ref namespace.Ref) (*namespace.Handle, error) {
		if ref == slow.Ref {
			entered.Add(1)
			<-proceed
		}
		return ref.Open()
	}
	for n := range byte(5) {
		e.Set([]Client{slow.client(n), quick.client(n)})
		e.Settle(slow.Identity, quick.Identity)
		require.NoError(t, e.Wait(t.Context(), quick.Identity))
		quick.requireBackend(n)
	}
	require.EqualValues(t, 1, entered.Load(), "the changes wait for one further update")
	release()
	require.NoError(t, e.Wait(t.Context(), slow.Identity))
	slow.requireBackend(4)
}

func TestBrokenNamespace(t *testing.T) {
	e, broken, healthy := newEngine(t), newSandbox(t), newSandbox(t)
	release, err := nft.Own(nftables.TableFamilyINet, servicesTable, broken.ns.Fd(), func(*nft.Batch) {})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = e.Run(ctx) })
	defer running.Wait()
	defer cancel()

	e.Set([]Client{broken.client(1), healthy.client(1)})
	require.Error(t, e.Wait(ctx, broken.Identity))
	require.NoError(t, e.Wait(ctx, healthy.Identity))
	healthy.requireBackend(1)
	require.Len(t, e.Status(), 1)
	require.Equal(t, broken.Ref, e.Status()[0].Namespace)

	release()
	require.Eventually(t, func() bool { return len(e.Status()) == 0 }, patience, 10*time.Millisecond, "Run retries")
	broken.requireBackend(1)

	e.Set(nil)
	require.Eventually(t, func() bool { e.lock(); defer e.mu.Unlock(); return len(e.spaces) == 0 }, patience, 10*time.Millisecond)
}

func TestPathLeadsElsewhere(t *testing.T) {
	e, first, second := newEngine(t), newSandbox(t), newSandbox(t)
	e.Set([]Client{first.client(1)})
	require.NoError(t, e.WaitAll(t.Context()))
	require.NoError(t, os.Rename(second.Path, first.Path))
	e.Set([]Client{first.client(2)})
	require.NoError(t, e.WaitAll(t.Context()))
	require.Empty(t, second.chains())
	first.requireBackend(1)
}

func TestTableOfPreviousRun(t *testing.T) {
	previous, e, s := newEngine(t), newEngine(t), newSandbox(t)
	previous.Set([]Client{s.client(1)})
	require.NoError(t, previous.Close())

	e.Set([]Client{{Namespace: s.Ref, KeepServices: true}})
	require.NoError(t, e.WaitAll(t.Context()))
	s.requireBackend(1)

	e.Set([]Client{{Namespace: s.Ref}})
	require.NoError(t, e.WaitAll(t.Context()))
	require.Empty(t, s.chains())
}
