package keeper_test

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	self, nameB, nameC = testbed.Self, testbed.NameB, testbed.NameC

	hold      = time.Minute
	roundTrip = time.Millisecond
)

var toB = exit{remote: testbed.AddrB, vni: translate.NewVNI(testbed.ID(self), testbed.ID(nameB))}

// A host has a real Forwarder and a real back end on a kernel in memory. The test plays the mesh, the links, and
// the kernel of the neighbour B. The neighbour C is reached in user space, and can relay frames to B.
type host struct {
	t      *testing.T
	kernel kernel

	blind    bool        // B does not support echo frames
	reflects atomic.Bool // the kernel of B returns them
	exists   atomic.Bool // the result of Config.HostExists
	renewals atomic.Int64

	mu    sync.Mutex
	exits []exit // of the frames other than this host's echo frames

	// These fields belong to the running daemon.
	backend   backend
	forwarder *vswitch.Forwarder
	sw        *vswitch.Switch
	stop      func()
	routes    routes
	b, c      *connection
	prepared  *connection // the connection that is being made
}

// routes can be those of a sparse mesh.
type routes struct {
	overlaytest.Routes
	sparse bool
}

var _ overlay.MeshRoutes = routes{}

func (r routes) Sparse() bool  { return r.sparse }
func (routes) HasLeaves() bool { return false }

func (routes) PeerState(peer.Name) overlay.PeerState {
	return overlay.PeerState{Alive: true}
}

// newHost returns a host whose kernel exchanges frames with B.
func newHost(t *testing.T, newKernel func(*host) kernel, blind bool) *host {
	h := &host{t: t, blind: blind}
	h.kernel = newKernel(h)
	h.reflects.Store(true)
	h.start()
	t.Cleanup(func() { h.stop() })

	h.connectRelay()
	h.connect()
	h.establish()
	h.forwarder.LearnRemote(time.Now(), testbed.AtB, nameB)
	h.pause()
	h.send()
	h.broadcast()
	h.receive(testbed.Here1, testbed.AtB)
	return h
}

// start starts a daemon, which has no connections.
func (h *host) start() {
	h.forwarder = vswitch.NewForwarder(self)
	h.backend = h.kernel.newBackend(h.forwarder, keeper.Config{
		Hold: hold, Sweep: sweep,
		HostExists: func(a netip.Addr) bool { return a == testbed.AddrB && h.exists.Load() },
		Renewed:    func(netip.Addr) { h.renewals.Add(1) },
	})

	var err error
	h.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: self, Forwarder: h.forwarder, Overlays: []overlay.Overlay{tunnels{h}, sleeve{h}}})
	require.NoError(h.t, err)

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(h.t, h.backend.Run(ctx)) })
	running.Go(func() { h.backend.Keeper().Run(ctx) })
	h.stop = func() {
		cancel()
		running.Wait()
	}

	h.routes = routes{Routes: overlaytest.Routes{
		Hops: map[peer.Name]peer.Name{}, IDs: map[peer.Name]peer.ShortID{self: testbed.ID(self)},
	}}
	h.pause()
	h.publishRoutes()
}

// pause lets the daemon finish its work, and echo frames return.
func (h *host) pause() {
	time.Sleep(20 * time.Millisecond)
	synctest.Wait()
}

// publishRoutes passes a copy of the routes to the Forwarder.
func (h *host) publishRoutes() {
	r := h.routes
	r.Hops, r.IDs = maps.Clone(r.Hops), maps.Clone(r.IDs)
	r.Floods = map[peer.Name][]peer.Name{self: slices.Compact(slices.Sorted(maps.Values(r.Hops)))}
	h.forwarder.SetRoutes(r)
}

// route makes a peer a member, and sets its next hop.
func (h *host) route(to, hop peer.Name) {
	h.routes.Hops[to] = hop
	if _, known := h.routes.IDs[to]; !known {
		h.routes.IDs[to] = testbed.ID(to)
	}
	h.publishRoutes()
}

// output plays the kernel of B for the echo frames of this host, and records all other frames.
func (h *host) output(e exit, frame []byte) {
	if overlay.MAC(frame) == echo.MAC(self) {
		if e.remote == testbed.AddrB && h.reflects.Load() {
			frame := slices.Clone(frame)
			time.AfterFunc(roundTrip, func() { h.kernel.fromTunnel(e.vni.Reversed(), frame) })
		}
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.exits = append(h.exits, e)
}

// trace returns where the frames that inject causes leave the kernel.
func (h *host) trace(inject func()) []exit {
	inject()
	h.pause()

	h.mu.Lock()
	defer h.mu.Unlock()
	exits := h.exits
	h.exits = nil
	return exits
}

// send sends a frame from a container to B.
func (h *host) send() []exit {
	return h.trace(func() { h.kernel.fromContainer(testbed.Frame(testbed.AtB, testbed.Here1)) })
}

// broadcast floods a frame from a container.
func (h *host) broadcast() []exit {
	return h.trace(func() { h.kernel.fromContainer(testbed.Frame(testbed.All, testbed.Here1)) })
}

// receive receives a frame from B.
func (h *host) receive(dst, src overlay.MAC) []exit {
	return h.trace(func() { h.kernel.fromTunnel(toB.vni.Reversed(), testbed.Frame(dst, src)) })
}

// A connection has a link of each overlay that its peer offers. The links run no protocol.
type connection struct {
	bundle         *vswitch.Bundle
	tunnel         *translate.Tunnel
	kernel, sleeve func(overlay.Event) // report the events of the links
}

func (h *host) newConnection(to peer.Name, at netip.Addr, offer string) *connection {
	c := new(connection)
	h.prepared = c

	p := testbed.Params(to, testbed.AddrPort(at), offer)
	p.FastFailover = true
	bundle, err := h.sw.Prepare(p, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	require.NoError(h.t, err)
	h.t.Cleanup(bundle.Close)

	c.bundle = bundle
	bundle.Confirm()
	return c
}

type sleeve struct{ host *host }

func (sleeve) Name() string { return "sleeve2" }

func (o sleeve) Prepare(p overlay.Params) (overlay.Link, error) {
	o.host.prepared.sleeve = p.Report
	return &link{}, nil
}

type link struct{ _ byte }

func (*link) Confirm()                   {}
func (*link) Close()                     {}
func (*link) Probe()                     {}
func (*link) KeepBusy()                  {}
func (*link) Survey(time.Time)           {}
func (*link) Quality() overlay.Quality   { return overlay.Quality{} }
func (*link) Send([]overlay.Frame)       {}
func (*link) Control(byte, []byte)       {}
func (*link) Status() overlay.LinkStatus { return overlay.LinkStatus{} }

type tunnels struct{ host *host }

func (tunnels) Name() string { return "fastdp2" }

func (o tunnels) Prepare(p overlay.Params) (overlay.Link, error) {
	owner := o.host.backend
	t := &translate.Tunnel{
		Owner: &owner.Translator().Tunnels, Remote: p.Remote, ConnUID: p.ConnUID, UDP: port,
		Outer: translate.Outer{Src: p.Local.Addr(), Dst: p.RemoteAddr.Addr()}, Wake: func() {}, Deliver: func([]overlay.Frame) {},
	}
	t.MayEcho = !o.host.blind
	t.Echoes.Store(!o.host.blind)

	o.host.prepared.tunnel, o.host.prepared.kernel = t, p.Report
	return &tunnelLink{owner: owner, tunnel: t}, nil
}

type tunnelLink struct {
	link
	owner  backend
	tunnel *translate.Tunnel
}

var (
	_ overlay.ProbedLink   = (*link)(nil)
	_ overlay.DatapathLink = (*tunnelLink)(nil)
)

func (l *tunnelLink) Tunnel() *translate.Tunnel { return l.tunnel }
func (l *tunnelLink) Confirm()                  { l.owner.Translator().Tunnels.Add(l.tunnel) }

func (*tunnelLink) UnicastOnly() bool        { return false }
func (*tunnelLink) VerifiesEncryption() bool { return false }
func (*tunnelLink) SetReceiveOnly()          {}
func (*tunnelLink) Wake()                    {}

func (l *tunnelLink) Carries(src, dst peer.Name) bool {
	_, ok := l.owner.Translator().VNI(src, dst)
	return ok
}

func (l *tunnelLink) Close() {
	l.owner.Translator().Tunnels.Remove(l.tunnel)
	l.owner.Keeper().LinkChanged()
	l.owner.Changed(vswitch.Change{})
}
