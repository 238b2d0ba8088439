package network_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// join gives a network a member, whose address has the network's ID as its owner.
func (h *host) join(t *testing.T, n network.Network) {
	t.Helper()
	_, err := h.allocate(t, n.ID, n.Subnet)
	require.NoError(t, err)
}

func (c *cluster) requireWinner(winner, loser network.Network) {
	t := c.t
	t.Helper()
	time.Sleep(time.Minute)
	for _, h := range c.hosts {
		require.Equal(t, winner, h.create(t, winner.Name))
		require.Equal(t, []network.Network{loser}, h.Status().Yielded)
		require.Empty(t, h.Status().Conflicts)

		owner, _ := h.Containing(winner.Subnet.Addr())
		require.Equal(t, winner, owner)
		require.NoError(t, h.Check(winner.ID))

		_, err := h.Lookup(t.Context(), loser.ID)
		require.ErrorIs(t, err, network.ErrConflict)
		require.Equal(t, winner.Subnet.Overlaps(loser.Subnet), h.Check(loser.ID) != nil)
	}
}

func (c *cluster) requireConflict(name string) {
	c.t.Helper()
	time.Sleep(time.Minute)
	for _, h := range c.hosts {
		_, err := h.Lookup(c.t.Context(), name)
		require.ErrorIs(c.t, err, network.ErrConflict)
		require.Len(c.t, h.Status().Conflicts, 1)
	}
}

// createTwice cuts the first of three hosts off, and creates shop there and then on the third host.
func (c *cluster) createTwice() (older, younger network.Network) {
	c.bus.Partition([]peer.Name{1}, []peer.Name{2, 3})
	time.Sleep(time.Minute)
	older = c.hosts[0].create(c.t, "shop")
	time.Sleep(time.Second)
	return older, c.hosts[2].create(c.t, "shop")
}

func TestUnusedDuplicateYields(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		older, younger := c.createTwice()
		c.hosts[2].join(t, younger)
		c.bus.Heal()
		c.requireWinner(younger, older)

		require.ErrorIs(t, c.hosts[1].Remove(t.Context(), "shop"), network.ErrConflict)
		require.NoError(t, c.hosts[1].Remove(t.Context(), older.ID))
		c.requireNetworks(younger)
	})
}

func TestDuplicateTurnsOutToHaveMembers(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		all := c.hosts
		older, younger := c.createTwice()
		all[2].join(t, younger)
		c.bus.Partition([]peer.Name{1, 2}, []peer.Name{3})
		c.hosts = all[:2]
		c.requireWinner(older, younger)
		all[0].join(t, older)

		c.bus.Heal()
		c.hosts = all
		c.requireConflict("shop")
	})
}

func TestDuplicateWithSameSubnetYields(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		shop := b.create(t, "shop")
		b.join(t, shop)

		duplicate := network.Network{ID: "000000000000", Name: "shop", Subnet: shop.Subnet}
		c.editState(a, func(state map[string]any) {
			older := map[string]any{"id": duplicate.ID, "name": "shop", "subnet": shop.Subnet, "created": 1}
			state["networks"] = map[string]any{duplicate.ID: older}
		})
		c.requireWinner(shop, duplicate)

		require.NoError(t, a.Remove(t.Context(), duplicate.ID))
		c.requireNetworks(shop)
	})
}

// A network in use falls into doubt. Later, a reinstalled host brings an empty duplicate.
func TestDoubtDoesNotOutweighMembers(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		shop := c.hosts[1].create(t, "shop")
		c.hosts[1].join(t, shop)

		other := c.startBare(8)
		other.announceRemoval(t, shop.ID, "1")
		c.requireDoubtful(shop)
		other.stop()

		duplicate := network.Network{ID: "000000000000", Name: "shop", Subnet: shop.Subnet}
		c.editState(c.hosts[0], func(state map[string]any) {
			state["networks"] = map[string]network.Network{duplicate.ID: duplicate}
		})
		c.requireWinner(shop, duplicate)
	})
}

func TestDuplicateOfUnknownAgeIsYounger(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		shop := c.hosts[0].create(t, "shop")

		duplicate := network.Network{ID: "000000000000", Name: "shop", Subnet: shop.Subnet}
		c.startBare(8).announce(t, duplicate)
		c.requireWinner(shop, duplicate)
	})
}
