package network_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
)

// backendOf returns a backend of a numbered service. Its IPv6 address saves the allocation of a virtual address.
func backendOf(service, host int) network.Backend {
	return network.Backend{Service: fmt.Sprintf("s%d.weave.local", service), Addr: prefix(fmt.Sprintf("fd00:1::%x:%x/64", service, host))}
}

func manyBackends(n int) (list []network.Backend) {
	for i := range n {
		list = append(list, backendOf(i, 1))
	}
	return list
}

// requireBackends checks that the services of a host, and its notifications, have exactly the given backends.
func (h *host) requireBackends(t *testing.T, backends []network.Backend) {
	t.Helper()

	ready, notReady := map[string][]netip.Addr{}, map[string][]netip.Addr{}
	names := map[string]bool{}
	for _, b := range slices.SortedFunc(slices.Values(backends), func(a, b network.Backend) int { return a.Addr.Addr().Compare(b.Addr.Addr()) }) {
		names[b.Service] = true
		if b.NotReady {
			notReady[b.Service] = append(notReady[b.Service], b.Addr.Addr())
		} else {
			ready[b.Service] = append(ready[b.Service], b.Addr.Addr())
		}
	}

	notified := map[string]network.Service{}
	for _, s := range *h.notified.Load() {
		notified[s.Name] = s
	}
	list := h.Services()
	require.Len(t, list, len(names))
	require.Len(t, notified, len(names))

	for _, s := range list {
		used, standby := ready[s.Name], notReady[s.Name]
		if len(used) == 0 {
			used, standby = standby, nil
		}
		for _, got := range []network.Service{s, notified[s.Name]} {
			require.True(t, slices.Equal(used, got.Backends) && slices.Equal(standby, got.Standby), "%v", got)
		}

		found, _ := h.ServiceOf(used[0])
		require.Equal(t, s.Name, found.Name)
	}
}

func TestChangesOfBackendsAddUp(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		r := rand.New(rand.NewPCG(5, 6))
		server, restarted := c.hosts[0], c.hosts[2]
		backends := manyBackends(40)
		server.SetBackends(backends)

		for step := range 150 {
			for range 1 + r.IntN(3) {
				b := backendOf(r.IntN(40), 1+r.IntN(3))
				b.NotReady = r.IntN(4) == 0

				var removed, added []network.Backend
				if i := slices.IndexFunc(backends, func(other network.Backend) bool { return other.Addr == b.Addr }); i >= 0 {
					removed = []network.Backend{backends[i]}
					backends = slices.Delete(backends, i, i+1)
				}
				if r.IntN(2) == 0 {
					added = []network.Backend{b}
					backends = append(backends, b)
				}
				server.ChangeBackends(removed, added)
			}

			switch step % 50 {
			case 10:
				restarted.stop()
				c.start(restarted, true)
				time.Sleep(time.Minute)
			case 20: // the next broadcasts follow a gap
				c.mute.Store(server.name, true)
				time.Sleep(time.Second)
				c.mute.Clear()
				continue
			case 21:
				time.Sleep(time.Minute)
			case 30: // the record becomes small
				backends = backends[:3]
				server.SetBackends(backends)
			}

			time.Sleep(time.Second)
			for _, h := range c.hosts {
				h.requireBackends(t, backends)
			}
		}
	})
}

func TestCostOfBackendIgnoresOtherServices(t *testing.T) {
	type cost struct{ sent, stored, allocations int64 }
	measure := func(services int) (total cost) {
		simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
			server, client := c.hosts[0], c.hosts[1]
			server.SetBackends(manyBackends(services))
			time.Sleep(90 * time.Second) // the first minute ends with a write of the state

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			c.broadcast.Store(0)
			client.saved.Store(0)
			for host := range 10 {
				server.ChangeBackends(nil, []network.Backend{backendOf(0, 2+host)})
				time.Sleep(time.Second)
			}
			runtime.ReadMemStats(&after)
			total = cost{c.broadcast.Load(), client.saved.Load(), int64(after.Mallocs - before.Mallocs)}

			s, _ := client.ServiceOf(backendOf(0, 1).Addr.Addr())
			require.Len(t, s.Backends, 11)
		})
		return total
	}

	few, many := measure(50), measure(2000)
	require.Less(t, many.sent, 2*few.sent)
	require.Less(t, many.stored, 2*few.stored)
	require.Less(t, many.allocations, 2*few.allocations)
}

func TestJournalSurvivesCrash(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		server, client := c.hosts[0], c.hosts[1]
		backends := manyBackends(200)
		server.SetBackends(backends)
		time.Sleep(90 * time.Second) // the first minute ends with a write of the state
		server.ChangeBackends(backends[:1], []network.Backend{backendOf(7, 2)})
		backends = append(backends[1:], backendOf(7, 2))
		time.Sleep(time.Second)

		var state, journal []byte
		require.NoError(t, client.disk.write(func() { state, journal = client.state, client.journal }))
		require.NotContains(t, string(state), "fd00:1::7:2")
		server.stop()
		client.stop()
		require.Contains(t, string(client.state), "fd00:1::7:2", "release 0.9 reads only the state")

		client.state, client.journal = state, journal
		c.start(client, true)
		time.Sleep(time.Second)
		client.requireBackends(t, backends)
	})
}

// Release 0.9 reads the backends of a peer only from its record.
func TestPreviousReleaseLearnsAllBackends(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		server := c.hosts[0]
		backends := manyBackends(500)
		server.SetBackends(backends)
		add := func(host int) {
			backends = append(backends, backendOf(0, host))
			server.ChangeBackends(nil, backends[len(backends)-1:])
		}
		add(2)

		node := c.bus.Node(gossip.Member{Name: 9, UID: 9})
		records, err := gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "overweave-networks"})
		require.NoError(t, err)
		require.NoError(t, records.Set("peer/"+node.Self().Name.String(), []byte(`{"run":"mAAAAAAAA"}`), gossip.WhileMember()))
		go records.Run(t.Context())
		node.Start()

		requireRecord := func() {
			t.Helper()
			var record struct{ Backends []network.Backend }
			value, _ := records.Get("peer/" + server.name.String())
			require.NoError(t, json.Unmarshal(value, &record))
			require.ElementsMatch(t, backends, record.Backends)
		}
		time.Sleep(time.Minute)
		requireRecord()

		// A burst of changes does not send the record each time.
		c.broadcast.Store(0)
		for host := range 50 {
			add(3 + host)
			time.Sleep(time.Millisecond)
		}
		time.Sleep(200 * time.Millisecond)
		requireRecord()
		c.hosts[1].requireBackends(t, backends)

		record, _ := json.Marshal(backends)
		require.Less(t, c.broadcast.Load(), int64(4*len(record)))
	})
}

// The last two records do not show the removal of a backend that only an amendment has added.
func TestRemovalAfterAmendmentIsUrgent(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		server := c.hosts[0]
		server.SetBackends(manyBackends(25))
		time.Sleep(time.Second)

		for step := range 40 {
			var added []network.Backend
			for host := range 1 + step%3 {
				added = append(added, backendOf(0, 2+host))
			}
			server.ChangeBackends(nil, added)
			time.Sleep(time.Second)

			c.urgent.Store(0)
			server.ChangeBackends(added, nil)
			time.Sleep(time.Second)
			require.NotZero(t, c.urgent.Load(), "step %d", step)
		}
	})
}

// A program that starts with the result of Services must learn which of those services have ended.
func TestServiceThatEndsBeforeRunIsReported(t *testing.T) {
	for _, remaining := range []int{0, 1} {
		simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
			h, backends := c.hosts[0], manyBackends(2)
			h.beforeRun = func() {
				h.SetBackends(backends)
				h.notified.Store(new(h.Services()))
				h.SetBackends(backends[:remaining])
			}

			h.stop()
			c.start(h, true)
			time.Sleep(time.Second)
			h.requireBackends(t, backends[:remaining])
		})
	}
}
