package attach

import (
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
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

// unlistableHost cannot list its ports.
type unlistableHost struct{ *fakeHost }

func (unlistableHost) Ports() ([]string, error) { return nil, syscall.EMFILE }

func TestExitFailsWithoutItsRules(t *testing.T) {
	m := newManager(t, Config{Networks: newRegistry(t, netip.MustParsePrefix("10.32.0.0/16"))})
	m.cfg.Host = unlistableHost{m.cfg.Host.(*fakeHost)}
	att := store.Attachment{ID: "a", Routes: ExitRoutes}
	require.NoError(t, m.Put(att))
	require.ErrorIs(t, m.Services.await(t.Context(), att), syscall.EMFILE)
}

func TestUnusedServicesCostNothing(t *testing.T) {
	subnet := netip.MustParsePrefix("10.32.0.0/16")
	m := newManager(t, Config{Networks: newRegistry(t, subnet)})
	host := m.cfg.Host.(*fakeHost)
	listings := func(f func()) int {
		host.listings = 0
		f()
		return host.listings
	}
	require.Zero(t, host.listings, "at the start")
	require.NoError(t, m.Put(store.Attachment{ID: "a"}))
	require.NoError(t, m.Put(store.Attachment{ID: "b"}))
	require.Zero(t, listings(m.Services.Refresh), "without services")
	require.Equal(t, 1, listings(func() { m.Services.Set([]network.Service{{Subnet: subnet}}) }), "with a service on another host")
	require.Zero(t, listings(func() { m.Services.Set(nil) }), "after the last service has gone")
	require.NoError(t, m.Put(store.Attachment{ID: "b", Service: "web.weave.local"}))
	require.Equal(t, 1, listings(m.Services.Refresh), "with a backend")
}
