package network_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// settle is long enough for removals to leave the map, and for a complete cluster to forget old removals.
const settle = 13 * time.Minute

// editState restarts a host with a changed state.
func (c *cluster) editState(h *host, edit func(state map[string]any)) {
	h.stop()
	state := map[string]any{}
	if h.state != nil {
		require.NoError(c.t, json.Unmarshal(h.state, &state))
	}
	edit(state)
	h.state, _ = json.Marshal(state)
	c.start(h, true)
}

// keepRings gives the allocators disks.
func (c *cluster) keepRings() {
	for _, h := range c.hosts {
		h.stop()
		h.store = new(ipam.MemStore)
		c.start(h, true)
	}
	time.Sleep(time.Minute)
}

// churn removes more networks than a complete cluster remembers, and gives it time to forget.
func (c *cluster) churn() {
	for range 130 {
		c.hosts[0].create(c.t, "job")
		require.NoError(c.t, c.hosts[0].Remove(c.t.Context(), "job"))
	}
	time.Sleep(settle)
}

// stored returns everything that a host has stored about networks.
func (h *host) stored() []byte {
	h.disk.mu.Lock()
	defer h.disk.mu.Unlock()
	data := append([]byte{}, h.state...)
	for _, record := range h.archive {
		data = append(data, record...)
	}
	return data
}

// download returns what a new peer fetches from the map.
func (c *cluster) download() gossip.MapStatus {
	node := c.bus.Node(gossip.Member{Name: 99, UID: peer.UID(time.Now().UnixNano())})
	records, err := gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "overweave-networks"})
	require.NoError(c.t, err)
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	go records.Run(ctx)
	node.Start()
	defer node.Crash()
	time.Sleep(2 * time.Second)
	require.NoError(c.t, records.WaitSync(ctx))
	return records.Status()
}

func oldIDs(count int) (ids []string) {
	for i := range count {
		ids = append(ids, fmt.Sprintf("b%011x", i))
	}
	return ids
}

func TestStoppedHostsDoNotBringBackRemovedNetwork(t *testing.T) {
	simulate(t, "10.32.0.0/12", 5, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		a, away := c.hosts[0], c.hosts[3:]
		shop, blog := a.create(t, "shop"), a.create(t, "blog")
		time.Sleep(time.Second)
		away[0].stop()
		away[1].stop()
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		c.churn()
		again := a.create(t, "shop")

		// The two hosts first meet each other.
		c.bus.Partition([]peer.Name{1, 2, 3}, []peer.Name{4, 5})
		c.start(away[0], true)
		c.start(away[1], true)
		time.Sleep(settle)
		require.ElementsMatch(t, []network.Network{shop, blog}, away[0].List())
		c.bus.Heal()
		c.requireNetworks(again, blog)
	})
}

func TestReturningHostFindsNoRemovedNetwork(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		a, b := c.hosts[0], c.hosts[2]
		a.create(t, "shop")
		time.Sleep(time.Second)
		b.stop()
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		c.churn()
		c.start(b, true)
		_, err := b.Lookup(t.Context(), "shop")
		require.ErrorIs(t, err, network.ErrNotFound)
	})
}

// Each side must keep what it has created, and must lose what the other side has removed.
func TestLongPartition(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		a, cutOff := c.hosts[0], c.hosts[2]
		a.create(t, "shop")
		a.create(t, "blog")
		time.Sleep(settle)
		c.bus.Partition([]peer.Name{1, 2}, []peer.Name{3})
		early := cutOff.create(t, "early") // the host has not noticed the partition yet
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		require.NoError(t, cutOff.Remove(t.Context(), "blog"))
		large, small := a.create(t, "large"), cutOff.create(t, "small")
		c.churn()
		c.bus.Heal()
		c.requireNetworks(early, large, small)
		c.requireDoubtful()
	})
}

func TestReplacedHostsKeepTheRemovals(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		a, b := c.hosts[0], c.hosts[1]
		a.create(t, "shop")
		time.Sleep(time.Second)
		b.stop()
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		time.Sleep(settle)
		heir := &host{name: 9}
		c.start(heir, true)
		time.Sleep(2 * time.Minute)
		a.stop()
		time.Sleep(settle)
		c.start(b, true)
		c.hosts = []*host{b, heir}
		c.requireNetworks()
	})
}

func TestArchiveIsMigrated(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h, ids := c.hosts[0], oldIDs(2000)
		h.stop()
		for _, id := range ids {
			h.archive = append(h.archive, fmt.Appendf(nil, `{%q:true}`, id))
		}
		c.start(h, true)
		time.Sleep(time.Minute)
		require.Less(t, c.download().Keys, 5)

		// A peer brings a network whose removal only the archive has.
		kept := network.Network{ID: "aaaaaaaaaaaa", Name: "kept", Subnet: prefix("10.33.0.0/24")}
		other := c.startBare(8)
		other.announce(t, kept)
		other.announce(t, network.Network{ID: ids[7], Name: "shop", Subnet: prefix("10.33.1.0/24")})
		c.requireNetworks(kept)
		removal, _ := other.records.Get("removed/" + ids[7])
		require.Equal(t, "user", string(removal))

		other.stop()
		time.Sleep(settle)
		require.Less(t, len(h.stored()), 1000)
	})
}

func TestRestartsLeaveNothingInTheMap(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		shop := c.hosts[0].create(t, "shop")
		for i := range 20 {
			h := c.hosts[i%2]
			h.stop()
			c.start(h, true)
			h.create(t, "job")
			require.NoError(t, h.Remove(t.Context(), "job"))
			time.Sleep(15 * time.Second)
		}
		c.requireNetworks(shop)
		time.Sleep(settle)
		fetched := c.download()
		require.Equal(t, 3, fetched.Keys, "two peers and a network")
		require.Equal(t, 2, fetched.Writers)
	})
}

func TestRemovalsAreBoundedWhileAHostIsAbsent(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		c.hosts[1].stop()
		removed := map[string]bool{}
		for _, id := range oldIDs(10001) {
			removed[id] = true
		}
		c.editState(c.hosts[0], func(state map[string]any) { state["removed"] = removed })

		time.Sleep(2 * time.Minute)
		require.Less(t, len(c.hosts[0].stored()), 3000)
	})
}

// slowBus delays each unicast that a peer receives on the channel of the map.
type slowBus struct {
	gossip.Bus
	delay time.Duration
}

func (b slowBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	if channel == "overweave-networks" {
		r = slowReceiver{r, b.delay}
	}
	return b.Bus.Join(channel, r)
}

type slowReceiver struct {
	gossip.Receiver
	delay time.Duration
}

func (r slowReceiver) OnUnicast(from peer.Name, msg []byte) error {
	time.Sleep(r.delay * time.Duration(len(msg)) / (256 << 10))
	return r.Receiver.OnUnicast(from, msg)
}

// The map is so large that the newcomer needs many seconds to fetch it.
func TestNewcomerWaitsForNetworks(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		c.hosts[0].stop()
		other := c.startBare(8)
		for i := range 8 {
			require.NoError(t, other.records.Set(fmt.Sprint("filler/", i), make([]byte, 256<<10)))
		}
		shop := network.Network{ID: "aaaaaaaaaaaa", Name: "shop", Subnet: prefix("10.33.0.0/24")}
		other.announce(t, shop)
		time.Sleep(time.Minute)

		node := c.bus.Node(gossip.Member{Name: 9, UID: 1})
		addrs, err := ipam.New(ipam.Config{Bus: node, Universe: c.universe, Store: new(ipam.MemStore)})
		require.NoError(t, err)
		newcomer, err := network.New(network.Config{Bus: slowBus{node, 2 * time.Second}, IPAM: addrs})
		require.NoError(t, err)
		node.Start()
		go newcomer.Run(t.Context())
		requireWithin(t, 4*time.Second, func() { require.NoError(t, newcomer.WaitSync(t.Context())) })
		got, err := newcomer.Lookup(t.Context(), "shop")
		require.NoError(t, err)
		require.Equal(t, shop, got)
		_, err = newcomer.Lookup(t.Context(), "blog")
		require.ErrorIs(t, err, network.ErrNotFound)
		time.Sleep(time.Minute)
	})
}
