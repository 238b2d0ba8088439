package nodetest_test

import (
	"net/netip"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
)

// tenants are two networks, each with a service "api" and a name "db".
type tenants struct {
	*suite
	bank, shop node.Workload
}

func (s *suite) tenants() tenants {
	s.create("bank")
	s.create("shop")
	return tenants{
		s, s.attach(node.Request{ID: "bankdb", Network: "bank", Names: []string{"db", "ledger"}, Service: "api"}),
		s.attach(node.Request{ID: "shopdb", Network: "shop", Names: []string{"db"}, Service: "api"}),
	}
}

// virtual waits for the virtual address of a service, as one of its backends resolves it.
func (s *suite) virtual(backend node.Workload, name string) (addr netip.Addr) {
	s.Helper()
	s.eventually("the name has a virtual address", func() bool {
		addrs := s.Resolve(backend, name)
		if len(addrs) > 0 && !slices.Contains(addrsOf(backend), addrs[0]) {
			addr = addrs[0]
		}
		return addr.IsValid()
	})
	return addr
}

// requireOnlyShop checks that a member of shop has the names and rules of shop, and nothing of bank.
func (s tenants) requireOnlyShop(w node.Workload) {
	s.Helper()
	require.Empty(s, s.Resolve(w, "ledger"))
	require.Empty(s, s.Resolve(w, "ledger.bank.weave.local"))
	require.Equal(s, addrsOf(s.shop), s.Resolve(w, "db"))
	own := s.virtual(s.shop, "api")
	s.eventually("the own service works", func() bool { return s.reaches(w, own, s.shop) })
	require.NotContains(s, s.rules(w), s.virtual(s.bank, "api").String())
	require.Empty(s, s.node.Status().Missing)
	s.eventually("only the new workload has the path", func() bool {
		return !slices.ContainsFunc(s.node.Workloads(), func(other node.Workload) bool { return other.NetNS == w.NetNS && other.ID != w.ID && !other.Unplugged })
	})
}

// firstJob attaches a member of bank in the namespace "slot", and returns a function that destroys the namespace.
func (s tenants) firstJob() (remove func()) {
	netns, remove := s.netNS("slot")
	first := s.attach(node.Request{ID: "job1", NetNS: netns, Network: "bank"})
	require.Equal(s, addrsOf(s.bank), s.Resolve(first, "ledger"))
	return remove
}

func (s *suite) reusedName() {
	t := s.tenants()
	t.firstJob()()
	netns, _ := s.netNS("slot")
	second := s.attach(node.Request{ID: "job2", NetNS: netns, Network: "shop"})
	t.requireOnlyShopAfterExit(second)
	s.join()
	t.requireOnlyShop(second)
}

// requireOnlyShopAfterExit is like requireOnlyShop while the first job is within its grace period.
func (s tenants) requireOnlyShopAfterExit(w node.Workload) {
	s.Helper()
	require.Empty(s, s.Resolve(w, "ledger"), "at once")
	s.eventually("the first job has lost its interface", func() bool { first, _ := s.node.Workload("job1"); return first.Unplugged })
	s.requireOnlyShop(w)
}

func (s *suite) reusedWhileStopped() {
	t := s.tenants()
	remove := t.firstJob()
	require.NoError(s, s.node.Close())
	remove()
	netns, _ := s.netNS("slot")
	s.join()
	t.requireOnlyShopAfterExit(s.attach(node.Request{ID: "job2", NetNS: netns, Network: "shop"}))
}

// reusedWhileAlive gives the name of a namespace to a new namespace, while the first namespace keeps running.
func (s *suite) reusedWhileAlive() {
	t := s.tenants()
	t.firstJob()
	s.rename("slot")
	netns, _ := s.netNS("slot")
	second := s.attach(node.Request{ID: "job2", NetNS: netns, Network: "shop"})
	t.requireOnlyShop(second)

	var first node.Workload
	s.eventually("the first job is found by another path", func() bool {
		first, _ = s.node.Workload("job1")
		return first.NetNS != "" && first.NetNS != netns
	})
	for _, service := range []string{"before", "after"} {
		backend := s.attach(node.Request{ID: service, Network: "bank", Service: service})
		virtual := s.virtual(backend, service)
		s.eventually("the first job gets new services", func() bool { return s.reaches(first, virtual, backend) })
		require.NotContains(s, s.rules(second), virtual.String())
		require.Equal(s, addrsOf(t.bank), s.Resolve(first, "db"))
		s.join()
		t.requireOnlyShop(second)
	}
}

// twoNetworks checks that the interfaces of one namespace still share their view.
func (s *suite) twoNetworks() {
	t := s.tenants()
	one := s.attach(node.Request{ID: "one", Network: "shop"})
	s.attach(node.Request{ID: "two", NetNS: one.NetNS, Interface: "eth1", Network: "bank"})
	require.Equal(s, addrsOf(t.bank), s.Resolve(one, "ledger"))
	s.join()
	require.Equal(s, addrsOf(t.bank), s.Resolve(one, "ledger"))
	require.NoError(s, s.node.Unplug(s.Context(), "two"))
	require.Empty(s, s.Resolve(one, "ledger"))
	s.join()
	require.Empty(s, s.Resolve(one, "ledger"))
	require.Empty(s, s.node.Status().Missing)
}
