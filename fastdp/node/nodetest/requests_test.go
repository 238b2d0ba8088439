package nodetest_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
)

// These tests check that a request to attach does not guess which workload it means.

func TestNewHostWaitsBeforeItTakesAnID(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		none := mustParse(t, "none")
		job := c.attach("a", node.Request{ID: "job", Movable: true, AllowTo: none})
		require.NoError(t, c.nodes["a"].Unplug(t.Context(), "job"))

		for _, peer := range []string{"a", "b", "c"} {
			c.Cut("new", peer)
		}
		c.join("new")
		c.Host("new").AddNetNS("job")

		// This request needs no allocator, which would wait too.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		outside := []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}
		_, err := c.nodes["new"].Attach(ctx, node.Request{NetNS: "job", Addresses: outside})
		require.ErrorContains(t, err, "never reached its peers")
		require.ErrorIs(t, err, ipam.ErrNoRing)

		time.AfterFunc(8*time.Second, func() { c.Heal("new", "a") })
		ctx, cancel = context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		resumed, err := c.nodes["new"].Attach(ctx, node.Request{NetNS: "job"})
		require.NoError(t, err)
		require.Equal(t, job.Addresses, resumed.Addresses)
		require.Equal(t, none, resumed.AllowTo)
	})
}

func TestHostThatHasMetItsPeersWorksAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, host := range []string{"a", "b", "c"} {
			c.Host(host).Crash()
		}
		c.join("a")

		c.attach("a", node.Request{ID: "job", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}})
	})
}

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
