package network_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

func (c *cluster) requireDoubtful(want ...network.Network) {
	c.t.Helper()
	time.Sleep(10 * time.Second)
	for _, h := range c.hosts {
		require.ElementsMatch(c.t, want, h.Status().Doubtful, "host %s", h.name)
	}
}

// backUp returns a function that starts the stopped host with its present state.
func (c *cluster) backUp(h *host) (restore func()) {
	time.Sleep(time.Minute)
	saved := h.stored()
	return func() {
		h.state, h.archive = saved, nil
		c.start(h, true)
	}
}

func TestRestoredHostUndoesNothing(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		a.create(t, "old")
		restore := c.backUp(a)
		shop := b.create(t, "shop")
		require.NoError(t, b.Remove(t.Context(), "old"))
		a.stop()
		b.stop()

		time.Sleep(time.Hour)
		restore()
		job := a.create(t, "job")
		time.Sleep(settle)
		c.start(b, true)
		c.requireNetworks(shop, job)
		c.requireDoubtful()
	})
}

func TestForgottenNetworksReturnInDoubt(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		shop, blog := a.create(t, "shop"), a.create(t, "blog")
		restore := c.backUp(b)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		require.NoError(t, a.Remove(t.Context(), "blog"))
		require.ErrorIs(t, a.Check(shop.ID), network.ErrRemoved)
		c.churn()
		require.ErrorIs(t, a.Check(shop.ID), network.ErrNotFound)
		bank, err := a.Create(t.Context(), network.Network{Name: "bank", Subnet: shop.Subnet})
		require.NoError(t, err)

		b.stop()
		restore()
		c.requireNetworks(shop, blog, bank)
		c.requireDoubtful(shop, blog)
		c.requireWinner(bank, shop)
		require.NoError(t, b.Check(blog.ID))

		require.Equal(t, blog, b.create(t, "blog"))
		require.NoError(t, b.Remove(t.Context(), "shop"))
		c.requireDoubtful()
	})
}

func TestRemovalWithoutEvidenceDeletesNothing(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a := c.hosts[0]
		shop, blog := a.create(t, "shop"), a.create(t, "blog")

		other := c.startBare(8)
		other.announceRemoval(t, shop.ID, "1")
		other.announceRemoval(t, blog.ID, "")
		other.announceRemoval(t, "aaaaaaaaaaaa", "")
		c.requireNetworks(shop, blog)
		require.NotContains(t, string(a.stored()), "aaaaaaaaaaaa")

		c.hosts = append(c.hosts, &host{name: 9})
		c.start(c.hosts[2], true)
		c.requireDoubtful(shop, blog)

		require.NoError(t, a.Remove(t.Context(), "shop"))
		c.requireNetworks(blog)
	})
}

// Release 0.9 falls back to older protocols if a member's record begins differently.
func TestRecordBeginsWithRun(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		h.SetBackends([]network.Backend{{Service: "web", Addr: prefix("10.40.0.9/12")}})

		record, _ := c.startBare(8).records.Get("peer/" + h.name.String())
		require.Regexp(t, `^\{"run":"m.*"backends"`, string(record))
	})
}

func TestUpgradeDoesNotProveStoredRemovals(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		shop := c.hosts[1].create(t, "shop")
		c.editState(c.hosts[0], func(state map[string]any) {
			clear(state)
			state["progress"] = map[string]int{"quiet": 168}
			state["removed"] = map[string]bool{shop.ID: true}
		})
		c.requireNetworks(shop)
		c.requireDoubtful(shop)
	})
}

func TestServiceInUnknownNetworkKeepsItsAddress(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		h := c.hosts[0]
		virtual := h.runJob(t, "web", h.create(t, "shop").Subnet)
		c.editState(h, func(state map[string]any) { clear(state) })

		time.Sleep(5 * time.Minute)
		_, exists := h.ServiceOf(virtual)
		require.True(t, exists)
	})
}

func TestSubnetOfAbsentHostIsAvoided(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[2]
		shop := a.create(t, "shop")
		b.join(t, shop)
		time.Sleep(10 * time.Second)
		b.stop()
		time.Sleep(time.Minute)
		_, err := a.addrs.TakeOver(t.Context(), b.name)
		require.NoError(t, err)
		require.NoError(t, a.Remove(t.Context(), "shop"))

		time.Sleep(2 * time.Minute)
		require.NotEqual(t, shop.Subnet, a.create(t, "bank").Subnet)

		c.start(b, true)
		time.Sleep(2 * time.Minute)
		require.Equal(t, shop.Subnet, a.create(t, "blog").Subnet)
	})
}

func TestRestoredHostLearnsRoutesOfAbsentGateway(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		gateway, client := c.hosts[0], c.hosts[1]
		gateway.offer(t, "")
		restore := c.backUp(client)
		lab := network.Offer{Prefix: prefix("192.168.8.0/24"), Via: gateway.via()}
		require.NoError(t, gateway.SetOffers([]network.Offer{lab}))
		time.Sleep(time.Second)
		gateway.stop()
		client.stop()

		time.Sleep(time.Minute)
		restore()
		time.Sleep(time.Minute)
		require.Len(t, client.Routes(), 1)
		require.Equal(t, lab.Prefix, client.Routes()[0].Prefix)
	})
}

func TestServiceKeepsAddressOfRestoredHolder(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		holder, other := c.hosts[0], c.hosts[1]
		restore := c.backUp(holder)
		_, err := holder.ServiceAddr(t.Context(), "web", c.universe)
		require.NoError(t, err)
		other.SetBackends([]network.Backend{{Service: "web", Addr: prefix("10.40.0.9/12")}})
		time.Sleep(time.Minute)
		want := other.Services()

		holder.stop()
		restore()
		time.Sleep(2 * time.Minute)
		require.Equal(t, want, other.Services())
		require.Equal(t, want, holder.Services())
	})
}

// In a fleet, some host is always absent.
func TestRecentAbsenceKeepsNoOldRemovals(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		a, cutOff := c.hosts[0], c.hosts[2]
		removed := map[string]bool{}
		for _, id := range oldIDs(1000) {
			removed[id] = true
		}
		c.editState(a, func(state map[string]any) { state["removed"] = removed })
		time.Sleep(2 * time.Minute)

		c.bus.Partition([]peer.Name{1, 2}, []peer.Name{3})
		shop := cutOff.create(t, "shop")
		time.Sleep(settle)
		require.Less(t, len(a.stored()), 3000)

		c.bus.Heal()
		c.requireNetworks(shop)
		c.requireDoubtful()
	})
}
