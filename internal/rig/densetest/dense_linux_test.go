package densetest

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

func TestMain(m *testing.M) { labtest.MainIsolated(m) }

// cost is the work that a request causes. Allocations expose the listings that need few system calls, and the passes
// over all records in memory.
type cost struct{ requests, kibibytes int64 }

type host struct {
	*testing.T
	lab      *lab.Lab
	node     *node.Node
	requests *atomic.Int64
	spaces   int
}

var counter = struct {
	sync.Once
	*atomic.Int64
}{}

func (h *host) newNamespace() string {
	h.spaces++
	ns, err := h.lab.Host(fmt.Sprint("w", h.spaces))
	require.NoError(h, err)
	// The kernel's IPv6 autoconfiguration would cause work for many seconds.
	require.NoError(h, ns.Do(func() error {
		_ = os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0) // the kernel may lack IPv6
		return nil
	}))
	return ns.Path()
}

func (h *host) attach(r node.Request) node.Workload {
	w, err := h.node.Attach(h.Context(), r)
	require.NoError(h, err)
	return w
}

// addNetwork adds a network with a service and ten workloads, which have conntrack entries.
func (h *host) addNetwork(n int) {
	name := fmt.Sprint("net", n)
	_, err := h.node.Parts().Networks.Create(h.Context(), network.Network{Name: name})
	require.NoError(h, err)
	for i := range 10 {
		r := node.Request{NetNS: h.newNamespace(), Network: name, Names: []string{fmt.Sprint("w", i)}, NoResolver: true}
		if i == 0 {
			r.Service = "web"
		}
		w := h.attach(r)
		require.NoError(h, namespace.Do(w.NetNS, func() error { return sendTo(w.Addresses[0].Masked().Addr().Next()) }))
	}
}

func sendTo(addr netip.Addr) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 9)))
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Write(nil)
	return err
}

// quiet waits until the node has made no request for a while, and returns the work so far.
func (h *host) quiet() cost {
	const pause = 250 * time.Millisecond // longer than the delay of a repair or of a review of flows
	for before, deadline := int64(-1), time.Now().Add(time.Minute); before != h.requests.Load(); time.Sleep(pause) {
		require.True(h, time.Now().Before(deadline), "the node keeps making requests")
		before = h.requests.Load()
	}
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return cost{h.requests.Load(), int64(memory.TotalAlloc >> 10)}
}

type step struct {
	name string
	run  func()
}

// round runs each step once, and appends its cost to costs.
func (h *host) round(costs map[string][]cost) {
	r := node.Request{ID: "measured", NetNS: h.newNamespace(), Network: "net0", Names: []string{"measured"}, NoResolver: true}
	setService := func(name string) func() {
		return func() {
			require.NoError(h, h.node.Update(h.Context(), r.ID, func(w *node.Workload) error { w.Service = name; return nil }))
		}
	}
	before := h.quiet()
	for _, s := range []step{
		{"attach", func() { h.attach(r) }},
		{"add a backend", setService("web")},
		{"remove a backend", setService("")},
		{"detach", func() { require.NoError(h, h.node.Detach(h.Context(), r.ID)) }},
	} {
		s.run()
		after := h.quiet()
		costs[s.name] = append(costs[s.name], cost{after.requests - before.requests, after.kibibytes - before.kibibytes})
		before = after
	}
}

func TestCostIsIndependentOfOtherWorkloads(t *testing.T) {
	h := &host{T: t, lab: labtest.New(t)}
	counter.Do(func() { counter.Int64 = labtest.CountAllRequests(t) })
	h.requests = counter.Int64
	config := node.Config{Dir: t.TempDir(), Password: "secret"}
	var err error
	h.node, err = node.Join(t.Context(), config)
	require.NoError(t, err)
	defer func() {
		require.NoError(t, h.node.Close())
		require.NoError(t, node.Reset(t.Context(), config))
	}()

	few, many := map[string][]cost{}, map[string][]cost{}
	h.addNetwork(0)
	h.round(few)
	h.round(few)
	const networks = 10
	for n := 1; n < networks; n++ {
		h.addNetwork(n)
	}

	// A netlink request takes three system calls, and the description of a device takes 10 KiB.
	const added = 10 * (networks - 1)
	hasGrown := func(step string) bool {
		return !slices.ContainsFunc(many[step], func(c cost) bool {
			return slices.ContainsFunc(few[step], func(base cost) bool {
				return c.requests < base.requests+added && c.kibibytes < base.kibibytes+2*added
			})
		})
	}

	// The node's sweeps add their work to about a quarter of the samples, whereas a cost that grows with
	// the workloads is in all of them. Each step therefore needs one sample without a sweep.
	const maxRounds = 10
	steps := slices.Sorted(maps.Keys(few))
	for round := 0; round < maxRounds && slices.ContainsFunc(steps, hasGrown); round++ {
		h.round(many)
	}

	for _, step := range steps {
		t.Logf("%s: %v with 10 workloads, %v with %d", step, few[step], many[step], 10+added)
		assert.False(t, hasGrown(step), "%s: the cost has grown", step)
	}
}
