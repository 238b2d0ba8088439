package nodetest_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

// These tests check that a request to attach does not guess which workload it means.

func TestResumeNeverCreates(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		resume := func(id string) error {
			_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: id, TAP: true, Keep: true, Resume: true})
			return err
		}
		c.attach("a", node.Request{ID: "local", TAP: true, Keep: true})
		c.attach("a", node.Request{ID: "sandbox", Movable: true})
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "vm"))

		for _, id := range []string{"typo", "local", "sandbox"} {
			require.ErrorIs(t, resume(id), node.ErrNotAttached, id)
		}
		require.Empty(t, c.nodes["b"].Workloads())

		require.NoError(t, resume("vm"))
		require.NoError(t, resume("vm"), "a start script may run twice")
	})
}

func TestStartScriptLeavesRunningGuestAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
		c.Host("a").StartGuest(vm)
		c.attach("b", node.Request{ID: "vm", TAP: true, Incoming: true})

		require.True(t, c.attach("b", node.Request{ID: "vm", TAP: true, Resume: true}).Incoming)
		_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: "vm", TAP: true, AllowTo: mustParse(t, "none")})
		require.ErrorIs(t, err, node.ErrElsewhere)

		time.Sleep(time.Second)
		require.Equal(t, []string{"a"}, c.hostsOf("vm"))
		require.Len(t, c.Host("a").Interfaces(""), 1)

		require.False(t, c.attach("b", node.Request{ID: "vm", TAP: true, Force: true}).Incoming)
		require.Equal(t, []string{"b"}, c.hostsOf("vm"))
	})
}

func TestHeldDeviceIsClosedAndNotDeleted(t *testing.T) {
	withStepRig(t, func(r *stepRig) {
		t := r.t
		devices := func() int { return len(r.Host("b").Interfaces("")) - 1 } // without the bystander's
		vm := r.attach("b", node.Request{ID: "w", TAP: true, Movable: true})
		r.hold("b", true)
		r.migrate("w", "a")

		r.Host("b").Crash()
		r.start("b")
		time.Sleep(2 * time.Minute)
		require.Equal(t, 1, devices())
		require.Contains(t, fmt.Sprint(r.nodes["b"].Status().ProblemDetails), "still holds the device "+vm.Port)

		_, err := r.nodes["b"].Attach(t.Context(), node.Request{ID: "w", TAP: true, Incoming: true})
		require.ErrorContains(t, err, "still holds the device", "the next frame of an outdated copy would move the guest")

		back := r.attach("b", node.Request{ID: "w", TAP: true, Force: true})
		require.Equal(t, identity(vm), identity(back))
		require.Equal(t, []string{"b"}, r.hostsOf("w"))

		r.migrate("w", "a")
		r.hold("b", false)
		time.Sleep(2 * time.Second)
		require.Zero(t, devices(), "the hypervisor has let go")

		r.hold("b", true)
		r.migrate("w", "b")
		r.migrate("w", "a")
		require.NoError(t, r.nodes["b"].Detach(t.Context(), "w"))
		require.Zero(t, devices())
		require.Equal(t, []string{"a"}, r.hostsOf("w"))
	})
}

func TestIncomingCopyKeepsNoNameAlive(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		client := c.attach("c", node.Request{ID: "client"})
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Names: []string{"vm"}})
		c.attach("b", node.Request{ID: "vm", TAP: true, Incoming: true})

		c.Host("a").Reboot()
		time.Sleep(30 * time.Minute)
		require.Empty(t, c.Host("c").Resolve(client, "vm"))
	})
}

func TestOmittedOptionsAreKept(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		options := func(w node.Workload) string { return fmt.Sprint(w.DHCP, w.Queues, w.Owner) }
		script := node.Request{ID: "vm", TAP: true, DefaultDHCP: true}
		resume := func(from, to string, r node.Request) string {
			require.NoError(t, c.nodes[from].Unplug(t.Context(), "vm"))
			return options(c.attach(to, r))
		}

		require.True(t, c.attach("a", node.Request{ID: "other", TAP: true, DefaultDHCP: true}).DHCP)
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, NoDHCP: true, Queues: 4, Owner: 1000})

		require.Equal(t, "false 4 1000", options(c.attach("a", script)))
		require.Equal(t, "false 4 1000", resume("a", "a", script))
		require.Equal(t, "true 1 0", resume("a", "a", node.Request{ID: "vm", TAP: true, DHCP: true, Queues: 1, NoOwner: true}))
		require.Equal(t, "true 2 1000", resume("a", "a", node.Request{ID: "vm", TAP: true, Queues: 2, Owner: 1000}))
		require.Equal(t, "true 2 0", resume("a", "b", node.Request{ID: "vm", TAP: true}), "a user ID stays on its host")
		require.Equal(t, "true 2 0", resume("b", "a", node.Request{ID: "vm", TAP: true}))
	})
}

// TestReusedIDLeavesRunningGuestAlone lets both sides of a partition create a movable guest with the same ID.
func TestReusedIDLeavesRunningGuestAlone(t *testing.T) {
	for _, detached := range []bool{true, false} {
		inCluster(t, func(t *testing.T, c *cluster) {
			request := node.Request{ID: "vm", TAP: true, Movable: true}
			c.attach("a", node.Request{ID: "first"})
			c.attach("b", node.Request{ID: "second"})
			c.Cut("a", "b")
			c.Cut("a", "c")

			vm := c.attach("b", request)
			c.attach("a", request)
			require.NoError(t, c.nodes["a"].Detach(t.Context(), "vm"))
			c.attach("a", request)
			if detached {
				require.NoError(t, c.nodes["a"].Detach(t.Context(), "vm"))
			}

			c.Heal("a", "b")
			c.Heal("a", "c")
			time.Sleep(5 * time.Minute)

			if !detached {
				require.Equal(t, []string{"a", "b"}, c.hostsOf("vm"))
				require.Contains(t, fmt.Sprint(c.nodes["b"].Status().ProblemDetails), "has the same ID")
				require.NoError(t, c.nodes["a"].Detach(t.Context(), "vm"))
				time.Sleep(time.Second)
			}
			require.Equal(t, identity(vm), identity(c.migrate("vm", "c")))
		})
	}
}

func TestReturningHostDoesNotUnplugARunningGuest(t *testing.T) {
	labtest.Heavy(t)
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
		c.Host("c").Crash()
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "vm"))

		// The record of the detached guest expires.
		c.Host("a").Crash()
		c.Host("b").Crash()
		time.Sleep(15 * 24 * time.Hour)
		c.join("a")
		c.join("b")
		time.Sleep(61 * time.Minute)

		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, AllowTo: mustParse(t, "none")})
		c.join("c")
		time.Sleep(time.Minute)
		require.Equal(t, identity(vm), identity(c.migrate("vm", "c")))
	})
}

func TestRefusedRequestLeavesRenamedNamespaceAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "db", Keep: true})
		c.Host("a").RenameNetNS("db", "other")

		_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "db", TAP: true})
		require.ErrorContains(t, err, "cannot change between a namespace and a virtual machine")
		require.Len(t, c.Host("a").Interfaces("other"), 1)
	})
}

// TestAddressesAreFreeAfterDetach repeats its story, because it depends on the order of two goroutines.
func TestAddressesAreFreeAfterDetach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		n := c.start("a", node.Config{IPv6: true})

		for range 20 {
			vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
			require.NoError(t, n.Detach(t.Context(), "vm"))
			c.attach("a", node.Request{ID: "vm", TAP: true, Addresses: vm.Addresses})
			require.NoError(t, n.Detach(t.Context(), "vm"))
		}
	})
}

// TestNetworkReturnsDuringARequest cuts a workload off, and reconnects it, while a request has its lock.
func TestNetworkReturnsDuringARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		a, b := c.start("a", node.Config{}), c.start("b", node.Config{})
		subnet := netip.MustParsePrefix("10.32.9.0/24")
		c.create("b", network.Network{Name: "bank", Subnet: subnet})
		c.attach("b", node.Request{ID: "vault", Network: "bank", NoResolver: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.9.200/24")}})
		c.create("a", network.Network{Name: "shop", Subnet: subnet})
		db := c.attach("a", node.Request{ID: "db", Network: "shop"})

		require.NoError(t, a.Update(t.Context(), "db", func(*node.Workload) error {
			require.NoError(t, a.Connect(false, "b"))
			time.Sleep(2 * time.Minute)
			require.True(t, c.isCutOff(db))

			require.NoError(t, b.Detach(t.Context(), "vault"))
			require.NoError(t, b.Parts().Networks.Remove(t.Context(), "bank"))
			time.Sleep(time.Minute)
			return nil
		}))

		time.Sleep(2 * time.Second)
		require.False(t, c.isCutOff(db))
	})
}

// TestDeviceNamesChangeBetweenStarts follows a hypervisor that numbers its devices in the order of their creation.
func TestDeviceNamesChangeBetweenStarts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		start := func(id, device string) node.Workload {
			return c.attach("a", node.Request{ID: id, TAP: true, Keep: true, Device: device, AllowTo: mustParse(t, "none")})
		}
		one, two := start("one", "tap0"), start("two", "tap1")

		_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "three", TAP: true, Device: "tap0"})
		require.ErrorContains(t, err, "belongs to one")
		_, err = c.nodes["a"].Attach(t.Context(), node.Request{ID: "one", TAP: true, Queues: 2})
		require.ErrorContains(t, err, "chooses its owner and its queues")

		c.Host("a").Reboot()
		c.join("a")
		require.Equal(t, two.Addresses, start("two", "tap0").Addresses)
		require.Equal(t, one.Addresses, start("one", "tap1").Addresses)

		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "one"))
		require.Equal(t, hostnet.PortName("", "one"), start("one", "").Port)
	})
}

func TestGuestCannotCopyAMACAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		local := c.attach("a", node.Request{ID: "local", TAP: true})
		remote := c.attach("b", node.Request{ID: "remote", TAP: true, Movable: true})

		for _, original := range []node.Workload{local, remote} {
			_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "clone", TAP: true, MAC: original.MAC})
			require.ErrorContains(t, err, original.ID+" has the MAC address")
		}
		c.attach("a", node.Request{ID: "remote", TAP: true, Incoming: true, MAC: remote.MAC})
	})
}
