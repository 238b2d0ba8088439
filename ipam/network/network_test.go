package network_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
	"github.com/overweave/overweave/mesh/record"
)

var prefix = netip.MustParsePrefix

// cluster is a simulated mesh. Its hosts divide the range equally.
type cluster struct {
	t          *testing.T
	bus        *gossiptest.Bus
	universe   netip.Prefix
	seeds      []peer.Name
	hosts      []*host
	silent     peerSet      // the names of suspect peers
	relayed    sync.Map     // the names of peers to which the direct path has failed
	forwarding peerSet      // the names of peers whose hosts forward without their programs
	broadcast  atomic.Int64 // see tappedBus
	urgent     atomic.Int64 // counts the broadcasts that a peer would forward to a leaf at once
	mute       sync.Map     // the names of peers whose broadcasts on the channel of the map are lost
	glimpse    atomic.Int64 // counts the probes down; the probe that reaches zero finds a direct path
	losePulls  atomic.Bool  // the registries' unicasts are lost

	trackers sync.Map // by peer name; see trackerOf
}

func (c *cluster) probe(p peer.Name) bool {
	_, relayed := c.relayed.Load(p)
	return c.glimpse.Add(-1) == 0 || !relayed
}

type host struct {
	*network.Registry // nil on a host that stands for Weave Net
	name              peer.Name
	addrs             *ipam.Allocator
	names             *dns.Table
	state             []byte
	archive           [][]byte
	journal           []byte
	saved             atomic.Int64 // bytes
	store             ipam.Store   // may be nil
	disk              disk
	notified          atomic.Pointer[[]network.Service]
	onServices        atomic.Pointer[func()] // is called before notified changes
	presence          *presence.Tracker      // if not nil, it replaces the cluster as the source
	beforeRun         func()                 // if not nil, it is called between New and Run
	stop              func()
}

// simulate runs a test with a number of hosts. The last old of them have no Registry.
func simulate(t *testing.T, universe string, hosts, old int, test func(t *testing.T, c *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, bus: gossiptest.New(gossiptest.Config{Seed: 1}), universe: prefix(universe)}
		c.silent.changed = c.reviewPresence
		c.forwarding.changed = c.reviewPresence
		for i := range hosts {
			c.seeds = append(c.seeds, peer.Name(i+1))
			c.hosts = append(c.hosts, &host{name: peer.Name(i + 1)})
		}
		for i, h := range c.hosts {
			c.start(h, i < hosts-old)
		}
		go c.bus.Run(t.Context())
		// A canceled request still releases its lease or hold, and that call waits for a timer. The clock stops when the
		// test has ended.
		t.Cleanup(func() { time.Sleep(10 * time.Second) })
		time.Sleep(10 * time.Second)
		test(t, c)
	})
}

func (c *cluster) start(h *host, registry bool) {
	node := c.bus.Node(gossip.Member{Name: h.name, UID: peer.UID(time.Now().UnixNano()), Nickname: fmt.Sprint("host", int(h.name))})
	var err error
	h.addrs, err = ipam.New(ipam.Config{
		Bus: node, Universe: c.universe, Bootstrap: ipam.Seed(c.seeds...), Store: cmp.Or[ipam.Store](h.store, ipam.NoStore()), NoSpares: !registry,
		Rand: rand.New(rand.NewPCG(uint64(h.name), 0)),
	})
	require.NoError(c.t, err)
	addrs6, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: node, Range: prefix("fd00:1::/48"), Store: new(ipam.MemStore)})
	require.NoError(c.t, err)
	h.names, err = dns.New(dns.Config{Bus: node})
	require.NoError(c.t, err)
	parts := []func(context.Context) error{h.addrs.Run, addrs6.Run}
	if registry {
		var notified []network.Service
		config := network.Config{
			Bus: trackedBus{tappedBus{node, c}, cmp.Or(h.presence, c.trackerOf(h.name))}, IPAM: h.addrs, IPAM6: addrs6, Store: hostRecords{h},
			Probe: c.probe,
			OnServices: func(changed, removed []network.Service) {
				if f := h.onServices.Load(); f != nil {
					(*f)()
				}
				notified = slices.DeleteFunc(slices.Clone(notified), func(s network.Service) bool {
					same := func(other network.Service) bool { return s.Name == other.Name && s.Subnet == other.Subnet }
					return slices.ContainsFunc(changed, same) || slices.ContainsFunc(removed, same)
				})
				notified = append(notified, changed...)
				h.notified.Store(new(notified))
			},
		}
		h.Registry, err = network.New(config)
		require.NoError(c.t, err)
		parts = append(parts, h.Registry.Run)

		if h.beforeRun != nil {
			h.beforeRun()
			notified = *h.notified.Load()
		}
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	for _, run := range parts {
		wg.Go(func() { _ = run(ctx) })
	}
	node.Start()
	h.stop = func() { cancel(); wg.Wait(); node.Crash() }
}

// hostRecords is the record.Store of a host.
type hostRecords struct{ *host }

func (h hostRecords) Load(key record.Key) ([]byte, error) {
	if key == record.Networks {
		return h.state, nil
	}
	if key == record.NetworkJournal {
		return h.journal, nil
	}
	for i, data := range h.archive {
		if key == record.RemovedNetworks(i) {
			return data, nil
		}
	}
	return nil, nil
}

// Save accepts only the writes that leave no gap in the archive.
func (h hostRecords) Save(key record.Key, data []byte) error {
	h.saved.Add(int64(len(data)))
	return h.disk.write(func() {
		switch count := len(h.archive); {
		case key == record.Networks:
			h.state = data
		case key == record.NetworkJournal:
			h.journal = data
		case key == record.RemovedNetworks(count) && data != nil:
			h.archive = append(h.archive, data)
		case key == record.RemovedNetworks(count-1) && data == nil:
			h.archive = h.archive[:count-1]
		default:
			panic("unexpected write of record " + key)
		}
	})
}

// A stubStore has a fixed state, and passes all writes to a function.
type stubStore struct {
	state []byte
	save  func([]byte) error
}

func (s stubStore) Load(key record.Key) ([]byte, error) {
	if key == record.Networks {
		return s.state, nil
	}
	return nil, nil
}

func (s stubStore) Save(_ record.Key, data []byte) error { return s.save(data) }

func (h *host) create(t *testing.T, name string) network.Network {
	t.Helper()
	n, err := h.Create(t.Context(), network.Network{Name: name})
	require.NoError(t, err)
	return n
}

func (h *host) allocate(t *testing.T, owner string, subnet netip.Prefix) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p, err := h.addrs.Allocate(ctx, owner, subnet)
	return p.Addr(), err
}

func (c *cluster) requireNetworks(want ...network.Network) {
	c.t.Helper()
	time.Sleep(2 * time.Minute)
	for _, h := range c.hosts {
		require.ElementsMatch(c.t, want, h.List(), "host %s", h.name)
	}
}

func TestConcurrentCreation(t *testing.T) {
	simulate(t, "10.32.0.0/12", 12, 0, func(t *testing.T, c *cluster) {
		got, errs := make([]network.Network, len(c.hosts)), make([]error, len(c.hosts))
		var wg sync.WaitGroup
		for i, h := range c.hosts {
			wg.Go(func() {
				got[i], errs[i] = h.Create(t.Context(), network.Network{Name: []string{"shop", " Blog "}[i%2]})
			})
		}
		wg.Wait()
		for i := range got {
			require.NoError(t, errs[i])
			require.Equal(t, got[i%2], got[i])
		}
		require.Equal(t, "blog", got[1].Name)
		require.Equal(t, 24, got[0].Subnet.Bits())
		require.Equal(t, 64, got[0].Subnet6.Bits())
		c.requireNetworks(got[0], got[1])
		require.Empty(t, c.hosts[0].Status().Conflicts)
		require.Empty(t, c.hosts[0].Status().Unenforced)
	})
}

// A host that has crashed stays a member for a while, so the others first take it for the coordinator.
func TestCreationWithoutCoordinator(t *testing.T) {
	simulate(t, "10.32.0.0/12", 4, 0, func(t *testing.T, c *cluster) {
		c.hosts[0].stop()
		c.hosts = c.hosts[1:]
		got := make([]network.Network, len(c.hosts))
		var wg sync.WaitGroup
		for i, h := range c.hosts {
			wg.Go(func() { got[i], _ = h.Create(t.Context(), network.Network{Name: "shop"}) })
		}
		wg.Wait()
		require.Equal(t, []network.Network{got[0], got[0], got[0]}, got)
		c.requireNetworks(got[0])
	})
}

func TestCarving(t *testing.T) {
	simulate(t, "10.32.0.0/24", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		require.NoError(t, b.addrs.Claim(t.Context(), "live", prefix("10.32.0.150/24")))
		_, err := a.Create(t.Context(), network.Network{Name: "shop", Subnet: prefix("10.32.0.144/28")})
		require.ErrorIs(t, err, network.ErrInUse)
		require.ErrorContains(t, err, "10.32.0.150 on host2")
		shop := b.create(t, "shop")
		require.Equal(t, prefix("10.32.0.128/28"), shop.Subnet, "the subnet at the starting point has a live address")

		// The default network gets everything else, including the subnet that was refused.
		count := 0
		for ; ; count++ {
			addr, err := a.allocate(t, fmt.Sprint("c", count), netip.Prefix{})
			if err != nil {
				require.ErrorIs(t, err, ipam.ErrExhausted)
				break
			}
			require.False(t, shop.Contains(addr), addr)
		}
		require.InDelta(t, 254-16-1, count, 4, "peers do not donate the first and last address of a gap")
		addr, err := a.allocate(t, "db", shop.Subnet)
		require.NoError(t, err)
		require.True(t, shop.Contains(addr))

		require.ErrorIs(t, b.Remove(t.Context(), "shop"), network.ErrInUse)
		_, err = b.Lookup(t.Context(), "shop")
		require.NoError(t, err)
		require.NoError(t, a.addrs.FreeAll(t.Context(), "db"))
		require.NoError(t, b.Remove(t.Context(), "shop"))
		c.requireNetworks()
		_, err = a.allocate(t, "late", netip.Prefix{})
		require.NoError(t, err)
	})
}

func TestRefusedRequests(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 1, func(t *testing.T, c *cluster) {
		a := c.hosts[0]
		shop, err := a.Create(t.Context(), network.Network{Name: "shop", Subnet: prefix("10.33.0.0/16")})
		require.NoError(t, err)
		for says, want := range map[string]network.Network{
			"invalid name":                {Name: "a.b"},
			"invalid subnet 10.34.0.1/24": {Name: "x", Subnet: prefix("10.34.0.1/24")},
			"invalid subnet fd00:1::/80":  {Name: "x", Subnet6: prefix("fd00:1::/80")},
			"not in the address range":    {Name: "x", Subnet: prefix("10.99.0.0/24")},
			"covers the default subnet":   {Name: "x", Subnet: prefix("10.32.0.0/12")},
			"overlaps network shop":       {Name: "x", Subnet: prefix("10.33.5.0/24")},
			"already exists":              {Name: "shop", Subnet: prefix("10.34.0.0/16")},
			"has no named networks":       {Name: "x", Subnet: prefix("10.44.0.0/16")},
		} {
			_, err := a.Create(t.Context(), want)
			require.ErrorContains(t, err, says)
		}
		require.Equal(t, shop, a.create(t, "shop"))
		require.ErrorIs(t, a.Remove(t.Context(), "x"), network.ErrNotFound)
		st := a.Status()
		require.Len(t, st.Unenforced, 1)
		require.Equal(t, "host2", st.Unenforced[0].Nickname)

		// The host without a Registry may own a part of the subnet without blocking the removal.
		require.NoError(t, c.hosts[1].addrs.Claim(t.Context(), "c", prefix("10.33.0.9/12")))
		require.NoError(t, a.Remove(t.Context(), "shop"))
	})
}

func TestConflictAfterPartition(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		other := b.create(t, "other")
		_, err := b.allocate(t, "member", other.Subnet)
		require.NoError(t, err)
		time.Sleep(time.Second)
		c.bus.Partition([]peer.Name{a.name}, []peer.Name{b.name})
		time.Sleep(time.Minute)
		require.ErrorContains(t, a.Remove(t.Context(), "other"), "host2 owns addresses")
		first, second := a.create(t, "shop"), b.create(t, "shop")
		a.join(t, first)
		b.join(t, second)
		c.bus.Heal()
		c.requireNetworks(first, second, other)
		for _, h := range c.hosts {
			require.Len(t, h.Status().Conflicts, 1)
			for _, name := range []string{"shop", first.ID} {
				_, err := h.Lookup(t.Context(), name)
				require.ErrorIs(t, err, network.ErrConflict)
			}
			_, err := h.Create(t.Context(), network.Network{Name: "shop"})
			require.ErrorIs(t, err, network.ErrConflict)
			require.Equal(t, other, h.create(t, "other"))
		}
		require.ErrorIs(t, a.Remove(t.Context(), "shop"), network.ErrConflict)
		require.NoError(t, b.addrs.FreeAll(t.Context(), second.ID))
		require.NoError(t, a.Remove(t.Context(), second.ID))
		c.requireNetworks(first, other)
		require.Equal(t, first, b.create(t, "shop"))
	})
}

func TestRemovalOutlivesRestarts(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		shop, blog := a.create(t, "shop"), a.create(t, "blog")
		c.requireNetworks(shop, blog)
		b.stop()
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		again := a.create(t, "shop")
		require.NotEqual(t, shop.ID, again.ID)
		a.stop()
		time.Sleep(48 * time.Hour)
		c.start(b, true)
		require.ElementsMatch(t, []network.Network{shop, blog}, b.List(), "known before any synchronization")
		time.Sleep(time.Minute)
		c.start(a, true)
		c.requireNetworks(again, blog)
	})
}

func TestArchivedRemovalOutlivesRestarts(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		shop := a.create(t, "shop")
		c.requireNetworks(shop)
		b.stop()
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "shop"))
		var last network.Network
		for range 255 {
			last = a.create(t, "job")
			require.NoError(t, a.Remove(t.Context(), "job"))
		}
		a.stop()
		var stored struct{ Removed map[string]bool }
		require.NoError(t, json.Unmarshal(a.state, &stored))
		require.True(t, stored.Removed[last.ID] && !stored.Removed[shop.ID], "only the archive has the first removal")
		c.start(b, true)
		time.Sleep(time.Minute)
		c.start(a, true)
		c.requireNetworks()
		a.create(t, "blog")
		require.Len(t, a.archive, 1, "removals were archived twice")
	})
}

func TestView(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		shop, blog := h.create(t, "shop"), h.create(t, "blog")
		inShop, inBlog, outside := shop.Subnet.Addr().Next(), blog.Subnet.Addr().Next(), netip.MustParseAddr("10.32.0.1")
		for name, addr := range map[string]netip.Addr{
			shop.Qualify("db", "weave.local"): inShop, blog.Qualify("DB.weave.local", "weave.local."): inBlog,
			blog.Qualify("cache.blog.weave.local", "weave.local"): inBlog, shop.Qualify("*.apps.weave.local", "weave.local"): inShop,
			"db.weave.local": outside, "squatter.shop.weave.local": outside,
		} {
			require.NoError(t, h.names.Register(name, "c", addr))
		}
		all := c.universe
		for _, tc := range []struct {
			client []netip.Prefix
			name   string
			want   netip.Addr
		}{
			{[]netip.Prefix{shop.Subnet}, "db", inShop},
			{[]netip.Prefix{shop.Subnet}, "db.shop", inShop},
			{[]netip.Prefix{shop.Subnet}, "x.apps", inShop},
			{[]netip.Prefix{shop.Subnet}, "db.blog", netip.Addr{}},
			{[]netip.Prefix{shop.Subnet}, "cache", netip.Addr{}},
			{[]netip.Prefix{shop.Subnet}, "squatter", netip.Addr{}},
			{[]netip.Prefix{shop.Subnet, blog.Subnet}, "db", inShop},
			{[]netip.Prefix{shop.Subnet, blog.Subnet}, "db.blog", inBlog},
			{[]netip.Prefix{shop.Subnet, blog.Subnet}, "cache", inBlog},
			{[]netip.Prefix{all, blog.Subnet}, "db", inBlog},
			{[]netip.Prefix{all}, "db", outside},
			{[]netip.Prefix{all}, "db.shop", netip.Addr{}},
			{[]netip.Prefix{prefix("10.33.0.0/16")}, "db", netip.Addr{}},
		} {
			addrs, ok := h.View(h.names, tc.client...).Lookup(tc.name + ".weave.local.")
			require.Equal(t, tc.want.IsValid(), ok, "%v", tc)
			if ok {
				require.Equal(t, []netip.Addr{tc.want}, addrs, "%v", tc)
			}
		}
		_, ok := h.View(h.names, all).Reverse(inShop)
		require.False(t, ok)
		name, _ := h.View(h.names, shop.Subnet).Reverse(inShop)
		require.Equal(t, "db.shop.weave.local.", name)
	})
}
