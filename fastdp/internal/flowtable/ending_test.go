package flowtable

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TestPeerEnds ends the daemon of a peer in random meshes of five. The others notice it and hear of it one after the other. The kernel
// of the peer still forwards, so that frames continue to pass to and from a peer that reaches it only through others.
func TestPeerEnds(t *testing.T) {
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) { endPeer(t, seed) })
	}
}

func endPeer(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	m := newMesh(t, r)
	one, other := m[1], m[5]
	if !one.send(other) || !other.send(one) {
		return
	}
	time.Sleep(retain.SettleTime)
	other.ended.Store(true)
	var news []func()
	for n := range peer.Name(5) {
		if m[n] == nil || m[n].conns[5] == nil {
			continue
		}
		for h := range peer.Name(5) {
			news = append(news, func() { m[h+1].hear(n, 5) })
		}
		m[n].conns[5].Close()
		m[n].hear(n, 5)
		one.requireNoLoop(t, other)
	}
	r.Shuffle(len(news), func(i, j int) { news[i], news[j] = news[j], news[i] })
	for _, f := range news {
		f()
		one.requireNoLoop(t, other)
	}
	for _, later := range []time.Duration{0, retain.SettleTime, 5 * retain.SettleTime} {
		time.Sleep(later)
		synctest.Wait()
		for _, h := range m {
			h.revalidate()
		}
		require.True(t, one.send(other), "seed %d, after %s", seed, later)
		require.True(t, other.send(one), "seed %d, after %s", seed, later)
	}
}

// host is a peer with a flow table in place of a kernel.
type host struct {
	mesh   map[peer.Name]*host
	name   peer.Name
	t      *translate.Translator
	flows  Table
	keeper *keeper.Keeper
	lists  map[peer.Name]map[peer.Name]bool // the connections of each peer, as far as this one has heard
	conns  map[peer.Name]*vswitch.Bundle
	ended  atomic.Bool
}

// newMesh returns five hosts with random connections, each with a station.
func newMesh(t *testing.T, r *rand.Rand) map[peer.Name]*host {
	m, lists := map[peer.Name]*host{}, map[peer.Name]map[peer.Name]bool{}
	switches := map[peer.Name]*vswitch.Switch{}
	for n := range peer.Name(5) {
		f := vswitch.NewForwarder(n + 1)
		h := &host{mesh: m, name: n + 1, t: translate.New(f), conns: map[peer.Name]*vswitch.Bundle{}}
		h.t.Ports.Store(translate.NewPorts([]translate.Port{{Number: 1, Role: translate.RoleLocal}, {Number: 2, Role: translate.RoleTunnel, UDP: 6784}}))
		h.keeper = keeper.New(h.t, h, keeper.Config{Hold: time.Minute})
		go h.keeper.Run(t.Context())
		var err error
		switches[h.name], err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: h.name, Forwarder: f, Overlays: []overlay.Overlay{testbed.Tunnels{Owner: h}}})
		require.NoError(t, err)
		m[h.name], lists[h.name] = h, map[peer.Name]bool{}
	}
	for a := range peer.Name(6) {
		for b := range a {
			if b == 0 || a == 5 && b == 1 || r.IntN(5) == 0 {
				continue
			}
			for _, end := range [][2]peer.Name{{a, b}, {b, a}} {
				p := testbed.Params(end[1], testbed.AddrPort(address(end[1])), "fastdp")
				p.Self, p.Local = end[0], testbed.AddrPort(address(end[0]))
				conn, err := switches[end[0]].Prepare(p, func(byte, []byte) error { return nil }, func(overlay.Event) {})
				require.NoError(t, err)
				conn.Confirm()
				t.Cleanup(conn.Close)
				m[end[0]].conns[end[1]], lists[end[0]][end[1]] = conn, true
			}
		}
	}
	for _, h := range m {
		h.lists = map[peer.Name]map[peer.Name]bool{}
		for n, list := range lists {
			h.lists[n] = maps.Clone(list)
			h.t.Forwarder.LearnRemote(time.Now(), station(n), n)
		}
		h.t.Forwarder.LearnLocal(time.Now(), station(h.name))
		h.t.FDB.Learn(station(h.name), 1, time.Now())
		h.route()
	}
	return m
}

func address(n peer.Name) netip.Addr  { return netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}) }
func station(n peer.Name) overlay.MAC { return overlay.MAC{2, 0, 0, 0, byte(n), 1} }

// Translator implements [testbed.TunnelOwner].
func (h *host) Translator() *translate.Translator { return h.t }

// Keeper implements [testbed.TunnelOwner].
func (h *host) Keeper() *keeper.Keeper { return h.keeper }

// Relays implements [keeper.Backend].
func (h *host) Relays() bool { return true }

// Send implements [keeper.Backend].
func (h *host) Send(*translate.Tunnel, []translate.Packet) error { return nil }

// AcquireTunnel implements [testbed.TunnelOwner].
func (h *host) AcquireTunnel(uint16) {}

// ReleaseTunnel implements [testbed.TunnelOwner].
func (h *host) ReleaseTunnel(uint16) {}

// Changed implements [testbed.TunnelOwner].
func (h *host) Changed(vswitch.Change) { h.revalidate() }

func (h *host) revalidate() {
	for _, k := range h.flows.Keys() {
		if !h.ended.Load() && h.flows.Revise(k, h.t.Translate(k), time.Now(), h.t).Outcome == Remove {
			h.flows.Forget(k)
		}
	}
}

// hear removes a connection that a peer no longer lists.
func (h *host) hear(from, gone peer.Name) {
	delete(h.lists[from], gone)
	if !h.ended.Load() {
		h.route()
	}
}

// route sets the routes that follow from the topology: section 6 of docs/protocol/weavenet-mesh.md.
func (h *host) route() {
	r := overlaytest.Routes{Floods: map[peer.Name][]peer.Name{}, IDs: map[peer.Name]peer.ShortID{}}
	r.Hops, _ = h.walk(h.name, 0)
	for n := range h.lists {
		if r.Hops[n] == 0 && n != h.name {
			h.t.Forwarder.ForgetPeer(n)
			continue
		}
		r.IDs[n] = testbed.ID(n)
		_, reached := h.walk(n, h.name)
		for q := range h.conns {
			if h.connected(h.name, q) && !reached[q] {
				r.Floods[n] = append(r.Floods[n], q)
			}
		}
	}
	h.t.Forwarder.SetRoutes(r)
	h.revalidate()
	time.Sleep(time.Millisecond) // for the keeper
	synctest.Wait()
}

func (h *host) connected(a, b peer.Name) bool { return h.lists[a][b] && h.lists[b][a] }

// walk searches breadth-first from a peer until it comes to stop. It returns the first hop to each peer, and the peers that it has reached.
func (h *host) walk(from, stop peer.Name) (hop map[peer.Name]peer.Name, reached map[peer.Name]bool) {
	hop, reached = map[peer.Name]peer.Name{}, map[peer.Name]bool{from: true}
	for level := []peer.Name{from}; len(level) > 0; {
		var next []peer.Name
		for _, p := range slices.Sorted(slices.Values(level)) {
			if p == stop {
				return hop, reached
			}
			for q := range h.lists {
				if !reached[q] && h.connected(p, q) {
					reached[q], next = true, append(next, q)
					if hop[q] = hop[p]; p == from {
						hop[q] = q
					}
				}
			}
		}
		level = next
	}
	return hop, reached
}

// send sends a frame between the stations of two hosts, and reports whether it arrives once.
func (h *host) send(to *host) bool {
	arrived, _ := h.forward(translate.FlowKey{Kind: translate.KindToPeer, MAC: station(to.name)}, station(h.name), 0)
	return arrived == 1
}

func (h *host) requireNoLoop(t *testing.T, to *host) {
	t.Helper()
	_, loops := h.forward(translate.FlowKey{Kind: translate.KindToPeer, MAC: station(to.name)}, station(h.name), 0)
	require.False(t, loops)
}

// forward forwards a frame by a flow. It returns how often the frame arrives, and whether it is in a loop.
func (h *host) forward(k translate.FlowKey, src overlay.MAC, hops int) (arrived int, loops bool) {
	if hops > len(h.mesh) {
		return 0, true
	}
	for _, a := range h.actions(k) {
		if a.Kind == translate.Recirc {
			return 1, false
		}
		next := h.mesh[peer.Name(a.Outer.Dst.As4()[3])]
		k := translate.FlowKey{Kind: translate.KindRelay, Port: 2, VNI: a.VNI, Outer: a.Outer}
		if a.VNI.Dst() == testbed.ID(next.name) {
			k.Kind, k.MAC = translate.KindTunnelSource, src
		}
		n, in := next.forward(k, src, hops+1)
		arrived, loops = arrived+n, loops || in
	}
	return arrived, loops
}

// actions returns those of a flow. A daemon that runs installs it if it is missing.
func (h *host) actions(k translate.FlowKey) (actions []translate.Action) {
	if h.flows.Update(k, func(e *Entry) { actions = e.Actions }) || h.ended.Load() {
		return actions
	}
	r := h.t.Translate(k)
	if !r.SlowPath && !r.Transient {
		h.flows.Put(k, r, time.Now(), 0)
	}
	return r.Actions
}
