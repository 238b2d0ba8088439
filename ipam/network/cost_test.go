package network_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"runtime"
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
)

// A busyHost is a cluster of one host with many networks, each of which has a service with a backend.
type busyHost struct {
	*network.Registry
	names    *dns.Table
	addrs    *ipam.Allocator
	backends []network.Backend
	stored   atomic.Int64 // bytes
}

func startBusyHost(tb testing.TB, networks, removed int) *busyHost {
	h, state := new(busyHost), map[string]map[string]any{"networks": {}, "removed": {}}
	for i := range networks {
		n := network.Network{ID: fmt.Sprintf("a%011x", i), Name: fmt.Sprint("net", i), Subnet: prefix(fmt.Sprintf("10.%d.%d.0/24", 47-i/256, 255-i%256))}
		state["networks"][n.ID] = n
		h.backends = append(h.backends, network.Backend{Service: "web." + n.Name + ".weave.local", Addr: netip.PrefixFrom(n.Subnet.Addr().Next(), 24)})
	}
	for i := range removed {
		state["removed"][fmt.Sprintf("b%011x", i)] = true
	}
	data, err := json.Marshal(state)
	require.NoError(tb, err)
	bus := gossiptest.New(gossiptest.Config{})
	node := bus.Node(gossip.Member{Name: 1, UID: 1})
	addrs, err := ipam.New(ipam.Config{Bus: node, Universe: prefix("10.32.0.0/12"), Store: new(ipam.MemStore)})
	require.NoError(tb, err)
	h.addrs = addrs
	h.names, err = dns.New(dns.Config{Bus: node})
	require.NoError(tb, err)
	save := func(data []byte) error { h.stored.Add(int64(len(data))); return nil }
	h.Registry, err = network.New(network.Config{Bus: node, IPAM: addrs, Store: stubStore{data, save}})
	require.NoError(tb, err)
	var wg sync.WaitGroup
	tb.Cleanup(wg.Wait)
	for _, run := range []func(context.Context) error{bus.Run, addrs.Run, h.Run} {
		wg.Go(func() { _ = run(tb.Context()) })
	}
	for _, b := range h.backends {
		require.NoError(tb, addrs.Claim(tb.Context(), b.Service, b.Addr))
		_, err := h.ServiceAddr(tb.Context(), b.Service, b.Addr)
		require.NoError(tb, err)
	}
	h.SetBackends(h.backends)
	return h
}

// query makes the calls of a DNS query and of an attach that changes no service.
func (h *busyHost) query(tb testing.TB) {
	b := h.backends[len(h.backends)-1]
	n, _ := h.Containing(b.Addr.Addr())
	_, errLookup := h.Lookup(context.Background(), n.Name)
	virtual, err := h.ServiceAddr(context.Background(), b.Service, b.Addr)
	_, isService := h.ServiceOf(virtual)
	addrs, _ := h.WithServices(h.names, b.Addr).Lookup(b.Service)
	if errLookup != nil || err != nil || !isService || len(addrs) != 1 {
		tb.Fatal(errLookup, err, isService, addrs)
	}
}

func (h *busyHost) createAndRemove(tb testing.TB) {
	_, err := h.Create(context.Background(), network.Network{Name: "job"})
	require.NoError(tb, err)
	require.NoError(tb, h.Remove(context.Background(), "job"))
}

// memoryOf returns the bytes that all goroutines allocate because of f. A scan that copies or decodes its
// elements shows in that figure, which does not depend on the load of the machine.
func memoryOf(f func()) uint64 {
	var before, after runtime.MemStats
	time.Sleep(time.Minute)
	runtime.ReadMemStats(&before)
	f()
	synctest.Wait()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestCostOfNetworkAmongAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var memory []uint64
		for _, n := range []int{10, 3000} {
			h := startBusyHost(t, 2, 0)
			for i := range n {
				_, err := h.addrs.Allocate(t.Context(), fmt.Sprint(i), netip.Prefix{})
				require.NoError(t, err)
			}

			h.createAndRemove(t)
			memory = append(memory, memoryOf(func() { h.createAndRemove(t) }))
		}
		require.Less(t, memory[1], 2*memory[0])
	})
}

func TestCostOfQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var memory []uint64
		for _, networks := range []int{2, 100} {
			h := startBusyHost(t, networks, 0)
			memory = append(memory, memoryOf(func() {
				for range 1000 {
					h.query(t)
					h.SetBackends(h.backends)
				}
			}))
			h.stored.Store(0)
			h.SetBackends(append(h.backends, network.Backend{Service: h.backends[0].Service, Addr: prefix("10.47.255.2/24")}))
			time.Sleep(time.Minute)
			require.Zero(t, h.stored.Load(), "neither a new backend nor idle time may write to the disk")
		}
		require.Less(t, memory[1], 2*memory[0])
	})
}

func TestCostOfRemovedNetworks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var memory []uint64
		var stored []int64
		for _, removed := range []int{128, 5000} {
			h := startBusyHost(t, 1, removed)
			h.createAndRemove(t)
			h.stored.Store(0)
			memory = append(memory, memoryOf(func() {
				for range 20 {
					h.createAndRemove(t)
					time.Sleep(5 * time.Second)
				}
			}))
			stored = append(stored, h.stored.Load())
		}
		require.Less(t, memory[1], 2*memory[0])
		require.Less(t, stored[1], 2*stored[0])
	})
}

func BenchmarkQuery(b *testing.B) {
	for _, networks := range []int{10, 1000} {
		b.Run(fmt.Sprintf("networks=%d", networks), func(b *testing.B) {
			h := startBusyHost(b, networks, 0)
			b.ReportAllocs()
			for b.Loop() {
				h.query(b)
			}
		})
	}
}

// BenchmarkBackendChange includes the update of the service, for which the benchmark waits.
func BenchmarkBackendChange(b *testing.B) {
	for _, networks := range []int{10, 100, 1000} {
		b.Run(fmt.Sprintf("services=%d", networks), func(b *testing.B) {
			h := startBusyHost(b, networks, 0)
			extra := network.Backend{Service: h.backends[0].Service, Addr: prefix("10.47.255.2/24")}
			for present := true; b.Loop(); present = !present {
				if present {
					h.ChangeBackends(nil, []network.Backend{extra})
				} else {
					h.ChangeBackends([]network.Backend{extra}, nil)
				}
				for s, _ := h.ServiceOf(h.backends[0].Addr.Addr()); (len(s.Backends) == 2) != present; s, _ = h.ServiceOf(h.backends[0].Addr.Addr()) {
					runtime.Gosched()
				}
			}
		})
	}
}

func BenchmarkNewService(b *testing.B) {
	for _, services := range []int{200, 2000} {
		b.Run(fmt.Sprintf("services=%d", services), func(b *testing.B) {
			h, count := startBusyHost(b, 0, 0), 0
			add := func() {
				count++
				_, err := h.ServiceAddr(b.Context(), fmt.Sprint("s", count), prefix("10.32.0.0/12"))
				require.NoError(b, err)
			}

			for range services {
				add()
			}
			for b.Loop() {
				add()
			}
		})
	}
}

func BenchmarkCreateAndRemove(b *testing.B) {
	for _, size := range [][2]int{{1, 0}, {1, 10000}, {100, 0}, {1000, 0}} {
		b.Run(fmt.Sprintf("networks=%d/removed=%d", size[0], size[1]), func(b *testing.B) {
			h := startBusyHost(b, size[0], size[1])
			h.createAndRemove(b)
			for b.Loop() {
				h.createAndRemove(b)
			}
		})
	}
}

// tappedBus counts or drops the broadcasts that a peer receives on the channel of the map.
type tappedBus struct {
	gossip.Bus
	cluster *cluster
}

func (b tappedBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	if channel == "overweave-networks" {
		r = tappedReceiver{r.(gossip.JoinReceiver), b.cluster}
	}
	return b.Bus.Join(channel, r)
}

type tappedReceiver struct {
	gossip.JoinReceiver
	cluster *cluster
}

func (r tappedReceiver) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	if _, muted := r.cluster.mute.Load(from); muted {
		return nil, nil
	}
	r.cluster.broadcast.Add(int64(len(msg)))

	data, err := r.JoinReceiver.OnBroadcast(from, msg)
	if data != nil && !gossip.CanWait(data) {
		r.cluster.urgent.Add(1)
	}
	return data, err
}

func (r tappedReceiver) OnUnicast(from peer.Name, msg []byte) error {
	if r.cluster.losePulls.Load() {
		return nil
	}
	return r.JoinReceiver.OnUnicast(from, msg)
}

// gossipOfJob returns the bytes that the registries broadcast for one job with a service.
func (c *cluster) gossipOfJob(name string, subnet netip.Prefix) int64 {
	time.Sleep(time.Minute)
	before := c.broadcast.Load()
	c.hosts[0].runJob(c.t, name, subnet)
	time.Sleep(time.Second)
	return c.broadcast.Load() - before
}

func TestGossipOfJobIgnoresEndedServices(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		first := c.gossipOfJob("first", c.universe)
		for i := range 100 {
			c.hosts[0].runJob(t, fmt.Sprint("s", i), c.universe)
		}
		require.Less(t, c.gossipOfJob("last", c.universe), 2*first)
		require.Equal(t, c.hosts[0].Services(), c.hosts[1].Services())
		require.Len(t, c.hosts[1].Services(), 102)
	})
}
