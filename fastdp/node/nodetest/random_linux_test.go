package nodetest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestRandomHistory mixes requests, refusals, restarts, reused names and damage by other programs on the real
// kernel. No packet may cross between two networks at any time. In the end, the host must equal a host that was
// built directly from the final records.
//
// OVERWEAVE_SEEDS sets the number of histories. A seed repeats the steps, but not their timing.
func TestRandomHistory(t *testing.T) {
	labtest.Heavy(t)
	labtest.Require(t)
	becomeRouter(t)
	for _, seed := range labtest.Seeds(t, 2, 2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := newHistory(t, seed)
			for range 40 {
				h.step()
			}
			h.traffic.verify(unicast, broadcast, routed)
			h.compareWithDirectBuild()
		})
	}
}

var (
	networks = []string{"", "bank", "shop"}
	lan      = netip.MustParsePrefix("192.0.2.0/24")
)

// becomeRouter makes the namespace of the test forward packets, and gives it a subnet to be a gateway for.
func becomeRouter(t *testing.T) {
	for _, file := range []string{"/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"} {
		before, err := os.ReadFile(file)
		require.NoError(t, errors.Join(err, os.WriteFile(file, []byte("1"), 0)))
		t.Cleanup(func() { assert.NoError(t, os.WriteFile(file, before, 0)) })
	}
	for _, command := range []string{"link add lan0 type veth peer name lan1", "address add 192.0.2.1/24 dev lan0", "link set lan0 up", "link set lan1 up"} {
		mustRun(t, "", "ip "+command)
	}
	t.Cleanup(func() { mustRun(t, "", "ip link delete lan0") })
}

// A history is one run of TestRandomHistory.
type history struct {
	*suite
	random  *rand.Rand
	traffic *traffic
	refuse  atomic.Bool // makes Hooks.Admit fail
	slots   map[string]*slot
	counter int // for IDs and addresses
}

// A slot is a name for a namespace, which successive namespaces reuse.
type slot struct {
	path    string
	destroy func() // nil while the name is free
	id      string // of the last workload
	prober  *prober
}

func newHistory(t *testing.T, seed uint64) *history {
	h := &history{suite: &suite{T: t, subject: newKernel(t)}, random: rand.New(rand.NewPCG(seed, 0)), slots: map[string]*slot{}}
	h.config = node.Config{Dir: t.TempDir(), Password: "secret", IPv6: true}
	h.config.Tune = func(s *node.Settings) { s.Host.SpoofGuard, s.Grace = seed%2 == 0, time.Hour }
	h.config.Setup = func(n *node.Node) error {
		n.Hook(node.Hooks{Admit: func(context.Context, node.Workload) error {
			if h.refuse.Swap(false) {
				return errRefused
			}
			return nil
		}})
		return nil
	}
	h.join()
	t.Cleanup(h.reset)
	h.traffic = startTraffic(t)
	for _, name := range networks[1:] {
		h.create(name)
	}
	h.addRoute()
	// Each network keeps one workload, so that there is always a target for leaks.
	for i, name := range append(networks, "shop") {
		h.attachIn(fmt.Sprint("witness", i), node.Request{ID: fmt.Sprint("witness", i), Network: name, DefaultRoute: true}, false)
	}
	return h
}

func (h *history) addRoute() {
	_, err := h.node.AddRoute(h.Context(), node.Route{Prefix: lan, Network: "shop"})
	require.NoError(h, err)
}

func (h *history) reset() {
	require.NoError(h, h.node.Close())
	require.NoError(h, h.Reset(context.Background(), h.config))
}

func pick[T any](h *history, choices ...T) T { return choices[h.random.IntN(len(choices))] }

func (h *history) oneIn(n int) bool { return h.random.IntN(n) == 0 }

func (h *history) step() {
	name := fmt.Sprint("slot", h.random.IntN(3))
	switch s, n := h.slots[name], h.random.IntN(20); {
	case n < 6:
		h.damage()
	case n < 7:
		h.traffic.begin("restart")
		h.join()
	case s == nil || s.prober == nil:
		h.attachNew(name)
	case n < 11:
		h.attachAgain(s)
	case n < 15:
		h.update(s)
	default:
		h.end(name, s)
	}
	h.traffic.flow()
}

// randomRequest returns a request with random options.
func (h *history) randomRequest(id, network string) node.Request {
	return node.Request{
		ID: id, Network: network, Names: []string{pick(h, "a", "b")}, DefaultRoute: h.oneIn(2), Hairpin: h.oneIn(4), Router: h.oneIn(4),
		Routes: pick(h, "", "", node.NoRoutes, node.ExitRoutes),
	}
}

// request runs a request, which the hook refuses if refuse is set.
func (h *history) request(refuse bool, f func() error) {
	h.Helper()
	h.refuse.Store(refuse)
	if err := f(); refuse {
		require.ErrorIs(h, err, errRefused)
	} else {
		require.NoError(h, err)
	}
}

func (h *history) attachNew(name string) {
	h.counter++
	r := h.randomRequest(fmt.Sprint("job", h.counter), pick(h, networks...))
	if s := h.slots[name]; s != nil && h.oneIn(2) { // a container that restarts
		r.ID = s.id
	}
	r.Service = pick(h, "", "api", "web")
	h.attachIn(name, r, h.oneIn(5))
}

func (h *history) attachIn(name string, r node.Request, refuse bool) {
	h.traffic.begin(fmt.Sprintf("attach %s in %s to %q, routes %q, refused: %v", r.ID, name, r.Network, r.Routes, refuse))
	s := cmp.Or(h.slots[name], new(slot))
	if h.slots[name] = s; s.destroy == nil {
		s.path, s.destroy = h.netNS(name)
	}
	r.NetNS, s.id = s.path, r.ID
	p := h.traffic.add(s.path, r.Network)
	var w node.Workload
	h.request(refuse, func() (err error) { w, err = h.node.Attach(h.Context(), r); return err })
	if refuse {
		h.traffic.remove(p)
		return
	}
	hosts := h.node.HostInterfaces()
	own, err := net.InterfaceByName(hosts[slices.IndexFunc(hosts, func(host node.Workload) bool { return host.Network == r.Network })].Interface)
	require.NoError(h, err)
	s.prober = p
	h.traffic.attached(p, w, own.HardwareAddr)
}

func (h *history) attachAgain(s *slot) {
	w, _ := h.node.Workload(s.id)
	r, refuse := h.randomRequest(w.ID, w.Network), h.oneIn(2)
	r.NetNS = s.path
	if h.counter++; h.oneIn(2) {
		addr := w.Addresses[0].Masked().Addr().As4()
		addr[3] = byte(100 + h.counter)
		r.Addresses = []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4(addr), w.Addresses[0].Bits())}
	}
	h.traffic.begin(fmt.Sprintf("attach %s again with %v, routes %q, refused: %v", w.ID, r.Addresses, r.Routes, refuse))
	h.request(refuse, func() error { _, err := h.node.Attach(h.Context(), r); return err })
}

func (h *history) update(s *slot) {
	w, _ := h.node.Workload(s.id)
	shrink := len(w.Addresses) > 2
	refuse := shrink && h.oneIn(2) // the hook decides only about the removal of an address
	h.traffic.begin(fmt.Sprintf("update %s, removing an address: %v, refused: %v", w.ID, shrink, refuse))
	h.request(refuse, func() error {
		return h.node.Update(h.Context(), w.ID, func(w *node.Workload) error {
			if shrink {
				w.Addresses = w.Addresses[:len(w.Addresses)-1]
			}
			w.Service, w.Health = pick(h, "", "api", "web"), pick(h, "", node.NotReady)
			w.Routes = pick(h, node.SubnetRoutes, node.NoRoutes, node.ExitRoutes)
			return nil
		})
	})
}

// end ends a workload. Its namespace, or the name of its namespace, is then free for the next workload.
func (h *history) end(name string, s *slot) {
	how := pick(h, "detach", "unplug", "exit", "exit while the node is stopped")
	h.traffic.begin(fmt.Sprintf("%s: %s in %s", how, s.id, name))
	switch how {
	case "detach":
		require.NoError(h, h.node.Detach(h.Context(), s.id))
	case "unplug":
		require.NoError(h, h.node.Unplug(h.Context(), s.id))
	case "exit while the node is stopped":
		require.NoError(h, h.node.Close())
		defer h.join()
	}
	h.traffic.remove(s.prober)
	if s.prober = nil; strings.HasPrefix(how, "exit") {
		s.destroy()
		s.destroy = nil
	}
}

// running returns the slots that have a workload, in a fixed order.
func (h *history) running() (list []*slot) {
	for _, name := range slices.Sorted(maps.Keys(h.slots)) {
		if s := h.slots[name]; s.prober != nil {
			list = append(list, s)
		}
	}
	return list
}

// awaitQuiet waits until the node has noticed the workloads that have exited, and the services reflect the records.
func (h *history) awaitQuiet() {
	h.Helper()
	require.EventuallyWithT(h, func(c *assert.CollectT) {
		var ids, want, have []string
		for _, s := range h.running() {
			ids = append(ids, s.id)
		}
		ready := map[string]bool{}
		list := h.node.Workloads()
		for _, w := range list {
			require.Equal(c, slices.Contains(ids, w.ID), !w.Unplugged, w.ID)
			ready[w.Service] = ready[w.Service] || !w.Unplugged && w.Health == ""
		}
		for _, w := range list {
			for _, addr := range w.Addresses {
				if w.Service != "" && !w.Unplugged && (w.Health == "" || !ready[w.Service]) {
					want = append(want, fmt.Sprint(w.Service, addr.Addr()))
				}
			}
		}
		for _, service := range h.node.Parts().Networks.Services() {
			for _, addr := range service.Backends {
				have = append(have, fmt.Sprint(service.Name, addr))
			}
		}
		require.ElementsMatch(c, want, have)
	}, 30*time.Second, 10*time.Millisecond)
}

func (h *history) releaseUnplugged() {
	for _, w := range h.node.Workloads() {
		if w.Unplugged {
			require.NoError(h, h.node.Detach(h.Context(), w.ID))
		}
	}
}

// snapshot describes the host and the namespace of each workload.
func (h *history) snapshot() map[string]string {
	state := map[string]string{"host": hostState(h.T)}
	for _, w := range h.node.Workloads() {
		state[w.ID] = namespaceState(h.T, w.NetNS)
	}
	return state
}

// compareWithDirectBuild resets the host, and attaches new namespaces according to the final records.
func (h *history) compareWithDirectBuild() {
	h.traffic.begin("compare")
	h.awaitQuiet()
	h.releaseUnplugged()
	h.eventually("the node has no faults", func() bool { return len(h.node.Status().Host.Faults) == 0 })
	records, result := h.node.Workloads(), h.snapshot()
	h.traffic.verify()
	for _, s := range h.running() {
		h.traffic.remove(s.prober)
	}

	h.reset()
	h.join()
	h.addRoute()
	for _, w := range records {
		r := node.Request{
			ID: w.ID, Network: w.Network, Addresses: w.Addresses, MAC: w.MAC, Names: w.Names, Service: w.Service, Health: w.Health,
			Routes: w.Routes, DefaultRoute: w.Gateway.IsValid(), Hairpin: w.Hairpin, Router: w.Router,
		}
		r.NetNS, _ = h.netNS("direct-" + w.ID)
		h.attach(r)
	}
	h.awaitQuiet()
	var direct map[string]string
	h.awaitEqual(func() bool { direct = h.snapshot(); return maps.Equal(direct, result) })
	for name := range result {
		assert.Equal(h, direct[name], result[name], "%s: expected is the direct build", name)
	}
}

// awaitEqual waits for a comparison to succeed. It does not fail, so that the caller can show the difference.
func (h *history) awaitEqual(equal func() bool) {
	for end := time.Now().Add(30 * time.Second); !equal() && time.Now().Before(end); {
		h.traffic.flow()
	}
}
