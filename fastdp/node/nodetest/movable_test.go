package nodetest_test

import (
	"context"
	"maps"
	"net/netip"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
)

// hostsOf returns the hosts that take themselves for the host of a workload.
func (c *cluster) hostsOf(id string) (hosts []string) {
	for _, host := range slices.Sorted(maps.Keys(c.nodes)) {
		if w, known := c.nodes[host].Workload(id); known && !w.Incoming {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// migrate moves a running guest to a host.
func (c *cluster) migrate(id, host string) node.Workload {
	w, err := c.nodes[host].Attach(c.t.Context(), node.Request{ID: id, TAP: true, Incoming: true})
	require.NoError(c.t, err)
	c.Host(host).StartGuest(w)

	// The target announces the move 250 ms after the guest's names. The source then needs another 100 ms
	// if it finds the record locked, and has to retry.
	time.Sleep(400 * time.Millisecond)
	require.Equal(c.t, []string{host}, c.hostsOf(id))

	return w
}

func TestLiveMigration(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		early, late := netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("198.51.100.2")
		c.SetOutsideName("early.example", time.Hour, early)
		c.SetOutsideName("late.example", time.Hour, late)
		client := c.attach("c", node.Request{ID: "client", Network: "shop", Names: []string{"client"}})
		vm := c.attach("a", node.Request{
			ID: "vm", TAP: true, Movable: true, Network: "shop", Names: []string{"vm"}, Service: "web", DefaultRoute: true,
			AllowFrom: mustParse(t, "client"), AllowTo: mustParse(t, "early.example,late.example"),
		})
		c.Host("a").Resolve(vm, "early.example")
		deleted := make(chan node.Event, 1)
		go func(source *node.Node) {
			for e := range source.Watch(t.Context()) {
				if e.Workload != nil && e.Deleted {
					deleted <- e
					return
				}
			}
		}(c.nodes["a"])

		_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: "vm", TAP: true})
		require.ErrorIs(t, err, node.ErrElsewhere, "it is running")
		_, err = c.nodes["b"].Attach(t.Context(), node.Request{ID: "vm", TAP: true, Incoming: true, AllowFrom: mustParse(t, "other")})
		require.ErrorIs(t, err, node.ErrElsewhere, "only its host changes the lists")
		require.Empty(t, c.nodes["b"].Workloads())

		incoming := node.Request{ID: "vm", TAP: true, Incoming: true}
		c.attach("b", incoming)
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "vm"))
		require.Equal(t, identity(vm), identity(c.attach("b", incoming)), "a cancellation changes nothing")
		require.Equal(t, []string{"a"}, c.hostsOf("vm"))

		c.Host("a").Resolve(vm, "late.example")
		c.update("a", "vm", func(w *node.Workload) { w.AllowFrom = mustParse(t, "client:80") })
		time.Sleep(time.Second)
		waiting, _ := c.nodes["b"].Workload("vm")
		require.Equal(t, "client:80", waiting.AllowFrom.String())

		c.Host("b").StartGuest(waiting)
		virtual := c.Host("c").Resolve(client, "web")[0]
		for range 1000 {
			require.Equal(t, addrsOf(vm), c.Host("c").Resolve(client, "vm"))
			require.Equal(t, addrsOf(vm), c.Host("c").Services("client")[virtual])
			time.Sleep(time.Millisecond)
		}
		require.Equal(t, []string{"b"}, c.hostsOf("vm"))
		require.Empty(t, c.Host("a").Interfaces(""))
		require.Equal(t, c.nodes["b"].Status().Mesh.Name, (<-deleted).MovedTo)

		c.Host("a").Reboot()
		require.Equal(t, addrsOf(client), c.Host("b").Resolve(vm, "client"), "the guest's resolver has not changed")
		require.True(t, c.allows(vm, early, 443))
		require.True(t, c.allows(vm, late, 443))
		require.False(t, c.allows(vm, late.Next(), 443))
		require.False(t, c.allows(client, addrsOf(vm)[0], 22))
	})
}

func TestParkedWorkloadResumesOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		api := netip.MustParseAddr("198.51.100.1")
		c.SetOutsideName("api.example", time.Hour, api)
		db := c.attach("a", node.Request{ID: "db", Movable: true, DefaultRoute: true, AllowTo: mustParse(t, "api.example")})
		c.Host("a").Resolve(db, "api.example")
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "db"))
		time.Sleep(2 * time.Minute)

		results := make(chan error)
		for _, host := range []string{"b", "c"} {
			c.Host(host).AddNetNS("db")
			go func() {
				_, err := c.nodes[host].Attach(t.Context(), node.Request{NetNS: "db"})
				results <- err
			}()
		}
		first, second := <-results, <-results
		require.True(t, (first == nil) != (second == nil), "%v, %v", first, second)
		time.Sleep(time.Second)
		hosts := c.hostsOf("db")
		require.Len(t, hosts, 1)
		resumed, _ := c.nodes[hosts[0]].Workload("db")
		require.Equal(t, identity(db), identity(resumed))
		require.True(t, c.allows(db, api, 443))
	})
}

func TestForceFencesTheHostThatReturns(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowFrom: mustParse(t, "none")})
		c.Host("a").Crash()
		c.Host("b").Reboot()
		c.Host("c").Reboot()
		c.join("b")
		c.join("c")
		time.Sleep(20 * time.Minute) // the other hosts reclaim the range with the address
		stranded := func(p problem.Problem) bool { return p.Code == problem.WorkloadStranded && p.Subject == "vm" }
		require.True(t, slices.ContainsFunc(c.nodes["b"].Status().ProblemDetails, stranded))
		for _, host := range []string{"b", "c"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			require.ErrorIs(t, c.nodes[host].Parts().IPAM.Claim(ctx, "thief", vm.Addresses[0]), ipam.ErrConflict)
			cancel()
		}

		_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: "vm", TAP: true})
		require.ErrorIs(t, err, node.ErrElsewhere)
		require.Equal(t, identity(vm), identity(c.attach("b", node.Request{ID: "vm", TAP: true, Force: true})))

		c.join("a")
		time.Sleep(2 * time.Second)
		require.Empty(t, c.Host("a").Interfaces(""))
		time.Sleep(time.Minute)
		require.Equal(t, []string{"b"}, c.hostsOf("vm"))
		for host, n := range c.nodes {
			require.Empty(t, n.Status().Problems, host)
		}
	})
}

func TestMovableWorkloadOutlastsReset(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowFrom: mustParse(t, "none")})
		require.NoError(t, c.nodes["a"].Close())
		require.NoError(t, c.Host("a").Reset(t.Context(), node.Config{}))
		c.join("a")
		time.Sleep(time.Minute)
		require.Equal(t, []string{"a"}, c.hostsOf("vm"))
		require.Equal(t, identity(vm), identity(c.attach("a", node.Request{ID: "vm", TAP: true})))
	})
}

// TestRunningGuestOutlastsLostState repeats the loss, because the guest's record and its network return in any order.
func TestRunningGuestOutlastsLostState(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Network: "shop", NoResolver: true})
		c.Host("a").StartGuest(vm)

		for range 12 {
			c.Host("a").Crash()
			require.NoError(t, os.RemoveAll(c.Host("a").Dir()))
			c.join("a")
			time.Sleep(time.Minute)

			w, known := c.nodes["a"].Workload("vm")
			require.True(t, known, c.nodes["a"].Status().Problems)
			require.False(t, w.Unplugged)
		}
	})
}

func TestMovesKeepTheAddressesAndTheRing(t *testing.T) {
	moves := labtest.Size(t, 10, 1000)
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		hosts := []string{"b", "a"}
		for _, host := range hosts {
			n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", Peers: hosts, IPv6: true})
			require.NoError(t, err)
			c.nodes[host] = n
		}
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, DefaultRoute: true})
		require.Len(t, vm.Addresses, 2)
		time.Sleep(time.Minute)
		tokens := len(c.nodes["a"].Status().IPAM.Entries)
		for i := range moves + 1 {
			require.Equal(t, identity(vm), identity(c.migrate("vm", hosts[i%2])))
		}
		require.Len(t, c.nodes["a"].Status().IPAM.Entries, tokens)
		for _, addr := range c.attach("a", node.Request{ID: "other"}).Addresses {
			require.NotContains(t, vm.Addresses, addr)
		}

		require.NoError(t, c.nodes["b"].Detach(t.Context(), "vm"))
		time.Sleep(time.Second)
		require.Equal(t, vm.Addresses, c.attach("a", node.Request{ID: "successor"}).Addresses)
	})
}
