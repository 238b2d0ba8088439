package services

import (
	"context"
	"fmt"
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

func newRegistry(t *testing.T, subnet netip.Prefix) *network.Registry {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: subnet, Store: new(ipam.MemStore)})
	require.NoError(t, err)
	registry, err := network.New(network.Config{Bus: bus, IPAM: allocator})
	require.NoError(t, err)
	return registry
}

// fakeRules records the namespaces that are updated.
type fakeRules struct {
	machine.Rules
	updated []uint64 // inode numbers
	err     error
}

func (r *fakeRules) Update(id namespace.Identity, _ []nsrules.Client) {
	r.updated = append(r.updated, id.Inode)
}
func (r *fakeRules) Wait(context.Context, namespace.Identity) error { return r.err }
func (r *fakeRules) Settle(...namespace.Identity)                   {}

func newClients(t *testing.T) (*Clients, *fakeRules) {
	rules := new(fakeRules)
	return NewClients(ClientsConfig{
		Machine:     &machine.Machine{Rules: rules},
		Registry:    newRegistry(t, netip.MustParsePrefix("10.32.0.0/16")),
		HostRouting: func() (device.HostRouting, error) { return device.HostRouting{}, nil },
	}), rules
}

func TestExitFailsWithoutItsRules(t *testing.T) {
	s, rules := newClients(t)
	rules.err = syscall.EMFILE
	att := workload.Record{ID: "a", Phase: workload.Running}
	require.NoError(t, s.Await(t.Context(), att))

	att.Routes = workload.ExitRoutes
	require.ErrorIs(t, s.Await(t.Context(), att), syscall.EMFILE)
}

func TestChangeUpdatesOnlyItsClients(t *testing.T) {
	s, rules := newClients(t)
	updated := func(f func()) []uint64 {
		rules.updated = nil
		f()
		return rules.updated
	}
	addr := func(subnet, n uint64) netip.Prefix {
		return netip.MustParsePrefix(fmt.Sprintf("10.32.%d.%d/24", subnet, n))
	}
	for n := uint64(1); n <= 4; n++ {
		att := workload.Record{ID: fmt.Sprint(n), Phase: workload.Running}
		att.Namespace = namespace.Identity{Inode: n, Cookie: n}
		att.Addresses = []netip.Prefix{addr(n%2, n)}
		require.Equal(t, []uint64{n}, updated(func() { s.Set(att) }))
	}
	set := func(list ...network.Service) func() { return func() { s.ChangeServices(list, nil) } }
	service := func(subnet uint64, backends ...netip.Addr) network.Service {
		return network.Service{Subnet: addr(subnet, 0), Addrs: []netip.Addr{addr(subnet, 99).Addr()}, Backends: backends}
	}
	require.Len(t, updated(set()), 4, "the first report replaces the rules of the previous run")
	require.Equal(t, []uint64{2, 4}, updated(set(service(0))))
	require.Equal(t, []uint64{1, 3}, updated(set(service(1))))
	require.Equal(t, []uint64{1, 3}, updated(set(service(0), service(1, addr(1, 1).Addr()))))
	require.Empty(t, updated(s.RefreshRoutes))
	require.Equal(t, []uint64{2}, updated(func() { s.Set(workload.Record{ID: "2"}) }))
	require.Equal(t, []uint64{4}, updated(func() { s.ChangeServices(nil, []network.Service{service(0)}) }))
}
