package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

func prefixList(list ...string) (prefixes []netip.Prefix) {
	for _, s := range list {
		prefixes = append(prefixes, netip.MustParsePrefix(s))
	}
	return prefixes
}

// inDualStack is like inCluster for the hosts a and b, which have both IP families and the network shop.
func inDualStack(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		c.Host("b")
		for _, name := range []string{"a", "b"} {
			n, err := c.Host(name).Join(t.Context(), node.Config{
				Password: "secret", Peers: []string{"a", "b"},
				Tune: func(s *node.Settings) { s.IPAM6 = ipam.BlockConfig{Range: netip.MustParsePrefix("fd00:1::/48")} },
			})
			require.NoError(t, err)
			c.nodes[name] = n
		}
		time.Sleep(5 * time.Second)

		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/24")})
		require.NoError(t, err)
		test(t, c)
	})
}

// TestParkedWithOtherAddresses starts a parked workload with an edited start script.
func TestParkedWithOtherAddresses(t *testing.T) {
	const (
		old, second, other = "10.32.5.1/12", "10.32.5.2/12", "10.32.5.3/12"
		old6, other6       = "fd00:1::51/64", "fd00:1::53/64"
	)
	with := func(addrs ...string) node.Request { return node.Request{Addresses: prefixList(addrs...)} }
	within := func(subnet string) node.Request { return node.Request{Subnet: netip.MustParsePrefix(subnet)} }

	cases := map[string]struct {
		first, next node.Request
		want        []string // nil if the request is refused
	}{
		"other address":       {first: with(old), next: with(other)},
		"other prefix length": {first: with(old), next: with("10.32.5.1/24")},
		"one of two replaced": {first: with(old, second), next: with(old, other)},
		"other IPv6 address":  {first: with(old, old6), next: with(old, other6)},
		"allocated address":   {first: node.Request{}, next: with(other)},
		"other subnet":        {first: within("10.34.1.0/24"), next: within("10.34.2.0/24")},
		"smaller subnet":      {first: with(old), next: within("10.32.6.0/24")},
		"other IPv6 subnet":   {first: within("fd00:1:0:1::/64"), next: within("fd00:1:0:2::/64")},
		"named network":       {first: node.Request{Network: "shop", Addresses: prefixList("10.33.0.51/24")}, next: with("10.33.0.53/24")},

		"same address":   {first: with(old), next: with(old), want: []string{old}},
		"no address":     {first: with(old), next: with(), want: []string{old}},
		"same subnet":    {first: with("10.34.1.7/24"), next: within("10.34.1.0/24"), want: []string{"10.34.1.7/24"}},
		"subnet around":  {first: with(old), next: within("10.32.5.0/24"), want: []string{old, "10.32.5.1/24"}},
		"subset":         {first: with(old, second), next: with(second), want: []string{old, second}},
		"superset":       {first: with(old), next: with(old, second), want: []string{old, second}},
		"further family": {first: with(old), next: with(old6), want: []string{old, old6}},
	}

	for name, test := range labtest.Sample(t, cases, "other address", "other subnet", "same address", "superset") {
		for kind, tap := range map[string]bool{"guest": true, "container": false} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				inDualStack(t, func(t *testing.T, c *cluster) {
					a := c.nodes["a"]
					first, next := test.first, test.next
					for _, r := range []*node.Request{&first, &next} {
						r.ID = "vm"
						r.TAP = tap
						r.Keep = true
						r.Names = []string{"vm"}
					}
					before := c.attach("a", first)
					require.NoError(t, a.Unplug(t.Context(), "vm"))

					if test.want != nil {
						require.Equal(t, prefixList(test.want...), c.attach("a", next).Addresses)
						return
					}

					parked, _ := a.Workload("vm")
					owners := a.Parts().IPAM.Owners()
					next.NetNS = before.NetNS
					next.Names = []string{"renamed"}
					_, err := a.Attach(t.Context(), next)
					require.ErrorContains(t, err, "vm already has the addresses [")
					require.ErrorContains(t, err, "detach it")

					after, _ := a.Workload("vm")
					require.Equal(t, parked, after)
					require.Equal(t, owners, a.Parts().IPAM.Owners())
					require.Equal(t, identity(before), identity(c.attach("a", first)))

					// The remedy works.
					require.NoError(t, a.Detach(t.Context(), "vm"))
					next.Network = first.Network
					changed := c.attach("a", next)
					require.Subset(t, changed.Addresses, next.Addresses)
					require.NotEqual(t, before.Addresses, changed.Addresses)
				})
			})
		}
	}
}

func TestRunningGuestGetsFurtherAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Host("a").StartGuest(c.attach("a", node.Request{ID: "vm", TAP: true, Keep: true, Addresses: prefixList("10.32.5.1/12")}))
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Addresses: prefixList("10.32.5.2/12")})
		require.Equal(t, prefixList("10.32.5.1/12", "10.32.5.2/12"), vm.Addresses)
	})
}

// A script may add a guest's addresses one by one before it starts the hypervisor.
func TestGuestGetsFurtherAddressBeforeItStarts(t *testing.T) {
	for _, keep := range []bool{false, true} {
		inCluster(t, func(t *testing.T, c *cluster) {
			r := node.Request{ID: "vm", TAP: true, Keep: keep, Addresses: prefixList("10.32.5.1/12")}
			c.attach("a", r)

			r.Addresses = prefixList("10.32.5.2/12")
			require.Equal(t, prefixList("10.32.5.1/12", "10.32.5.2/12"), c.attach("a", r).Addresses)
		})
	}
}

func TestMovableGuestInSubnetAroundItsAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Addresses: prefixList("10.32.5.1/12")})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))

		r := node.Request{ID: "vm", TAP: true, Subnet: netip.MustParsePrefix("10.32.5.0/24")}
		require.Equal(t, vm.Addresses, c.attach("a", r).Addresses)
		time.Sleep(time.Second)

		r.Incoming = true
		require.Equal(t, vm.Addresses, c.attach("b", r).Addresses)
	})
}

func TestRestartInSubnetAroundItsAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "web", Addresses: prefixList("10.32.5.77/12")})
		c.Host("a").RemoveNetNS("web")
		time.Sleep(time.Second)

		web := c.attach("a", node.Request{ID: "web", Subnet: netip.MustParsePrefix("10.32.5.0/24")})
		require.Equal(t, prefixList("10.32.5.77/12", "10.32.5.77/24"), web.Addresses)
	})
}

func TestReplaceAddressWithUpdate(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		a := c.nodes["a"]
		c.attach("a", node.Request{
			ID: "vm", TAP: true, Keep: true, Names: []string{"vm"},
			Addresses: prefixList("10.32.5.1/12"), AllowFrom: mustParse(t, "none"),
		})
		require.NoError(t, a.Unplug(t.Context(), "vm"))

		c.attach("a", node.Request{ID: "vm", TAP: true, Addresses: prefixList("10.32.5.1/12", "10.32.5.2/12")})
		require.NoError(t, a.Update(t.Context(), "vm", func(w *node.Workload) error {
			w.Addresses = w.Addresses[1:]
			return nil
		}))

		vm, _ := a.Workload("vm")
		require.Equal(t, []netip.Addr{netip.MustParseAddr("10.32.5.2")}, c.Host("a").Resolve(vm, "vm"))
		require.NotNil(t, vm.AllowFrom)
	})
}

func TestMovableGuestArrivesWithOtherAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Addresses: prefixList("10.32.5.1/12")})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))
		time.Sleep(time.Second)

		for _, r := range []node.Request{{}, {Incoming: true}, {Force: true}} {
			r.ID = "vm"
			r.TAP = true
			r.Addresses = prefixList("10.32.5.2/12")
			_, err := c.nodes["b"].Attach(t.Context(), r)
			require.ErrorContains(t, err, "cannot change; detach it first")
			require.Equal(t, []string{"a"}, c.hostsOf("vm"))
		}
		require.Equal(t, vm.Addresses, c.attach("b", node.Request{ID: "vm", TAP: true}).Addresses)
	})
}

// A request without addresses adds IPv4 to this guest, but must not add a second IPv6 address.
func TestParkedInOtherIPv6Subnet(t *testing.T) {
	inDualStack(t, func(t *testing.T, c *cluster) {
		before := c.attach("a", node.Request{ID: "vm", TAP: true, Keep: true, Subnet: netip.MustParsePrefix("fd00:1:0:1::/64")})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))

		after := c.attach("a", node.Request{ID: "vm", TAP: true, Resume: true})
		require.Len(t, after.Addresses, 2)
		require.Equal(t, before.Addresses[0], after.Addresses[0])
		require.True(t, after.Addresses[1].Addr().Is4())
	})
}

// A container that is not kept gets the addresses that its next run asks for.
func TestRestartInOtherSubnet(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		r := node.Request{ID: "web", Subnet: netip.MustParsePrefix("10.34.1.0/24"), AllowFrom: mustParse(t, "none")}
		c.attach("a", r)
		c.Host("a").RemoveNetNS("web")
		time.Sleep(time.Second)

		r.Subnet = netip.MustParsePrefix("10.34.2.0/24")
		r.AllowFrom = nil
		web := c.attach("a", r)
		require.Len(t, web.Addresses, 1)
		require.Equal(t, r.Subnet, web.Addresses[0].Masked())
		require.Equal(t, web.Addresses, c.nodes["a"].Parts().IPAM.Lookup("web", netip.Prefix{}))
		require.NotNil(t, web.AllowFrom)
	})
}

// The container has restarted, but another process holds its previous namespace, which still has the interface.
func TestRefusedAddressLeavesTheInterface(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "web", Keep: true, Addresses: prefixList("10.32.5.1/12")})
		c.Host("a").RenameNetNS("web", "held")
		c.Host("a").AddNetNS("web")

		_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "web", NetNS: "web", Addresses: prefixList("10.32.5.2/12")})
		require.ErrorContains(t, err, "web already has the addresses")
		require.Len(t, c.Host("a").Interfaces("held"), 1)
	})
}
