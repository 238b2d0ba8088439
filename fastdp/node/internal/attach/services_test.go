package attach

import (
	"fmt"
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

func newRegistry(t *testing.T, subnet netip.Prefix) *network.Registry {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: subnet})
	require.NoError(t, err)
	registry, err := network.New(network.Config{Bus: bus, IPAM: allocator})
	require.NoError(t, err)
	return registry
}

func TestExitFailsWithoutItsRules(t *testing.T) {
	m := newManager(t, Config{Networks: newRegistry(t, netip.MustParsePrefix("10.32.0.0/16"))})
	m.machine.Rules.(*fakeRules).err = syscall.EMFILE
	require.NoError(t, m.Services.await(t.Context(), store.Attachment{ID: "a"}))
	require.ErrorIs(t, m.Services.await(t.Context(), store.Attachment{ID: "a", Routes: ExitRoutes}), syscall.EMFILE)
}

func TestChangeUpdatesOnlyItsClients(t *testing.T) {
	m := newManager(t, Config{Networks: newRegistry(t, netip.MustParsePrefix("10.32.0.0/16"))})
	host, rules := m.cfg.Host.(*fakeHost), m.machine.Rules.(*fakeRules)
	updated := func(f func()) []uint64 {
		rules.updated = nil
		f()
		return rules.updated
	}
	addr := func(subnet, n uint64) netip.Prefix {
		return netip.MustParsePrefix(fmt.Sprintf("10.32.%d.%d/24", subnet, n))
	}
	for n := uint64(1); n <= 4; n++ {
		id := fmt.Sprint(n)
		host.ports[id] = true
		require.NoError(t, m.Put(store.Attachment{ID: id, Port: id, Namespace: namespace.Identity{Inode: n, Cookie: n}, Addresses: []netip.Prefix{addr(n%2, n)}}))
		require.Equal(t, []uint64{n}, updated(func() { m.Services.Refresh(id) }))
	}
	set := func(list ...network.Service) func() { return func() { m.Services.Set(list) } }
	service := func(subnet uint64, backends ...netip.Addr) network.Service {
		return network.Service{Subnet: addr(subnet, 0), Addrs: []netip.Addr{addr(subnet, 99).Addr()}, Backends: backends}
	}
	require.Len(t, updated(set()), 4, "the first report replaces the rules of the previous run")
	require.Equal(t, []uint64{2, 4}, updated(set(service(0))))
	require.Equal(t, []uint64{1, 3}, updated(set(service(0), service(1))))
	require.Equal(t, []uint64{1, 3}, updated(set(service(0), service(1, addr(1, 1).Addr()))))
	require.Empty(t, updated(m.Services.RefreshRoutes))
	delete(host.ports, "2")
	require.Equal(t, []uint64{2}, updated(func() { m.Services.Refresh("2") }))
	require.Equal(t, []uint64{4}, updated(set(service(1, addr(1, 1).Addr()))))
}
