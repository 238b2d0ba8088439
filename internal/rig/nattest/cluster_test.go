package nattest

import (
	"bytes"
	"context"
	"encoding/binary"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
)

type (
	Host       = udpsim.Host
	LAN        = udpsim.LAN
	HostConfig = udpsim.HostConfig
	Behaviour  = udpsim.Behaviour
)

// secret marks the payload of unicast frames, so that a relay can look for it.
const secret = "for the two ends only"

// cluster is a public hub and the peers that join it.
type cluster struct {
	*Network
	t        *testing.T
	password string
	hub      *member
	size     int
	vpn      netip.Prefix // the addresses that all hosts route through a VPN device
	kernel   bool         // new peers prefer a kernelOverlay
	bypass   bool         // its links claim to bypass the switch, as with Open vSwitch

	relayed   atomic.Int64 // bytes of unicast frames that the hub has forwarded
	plaintext atomic.Int64 // relayed unicast frames in which it has seen the secret
}

type uplinks struct {
	*Host
	vpn netip.Prefix
}

func (u uplinks) VPN(addr netip.Addr) string {
	if u.vpn.Contains(addr) {
		return "wg0"
	}
	return ""
}

// member is a peer of a cluster.
type member struct {
	*Host
	name   peer.Name
	tcp    *TCP
	port   *overlaytest.Port
	sleeve *sleeve.Overlay
	sw     *vswitch.Switch
	router *mesh.Router
	stop   func()
}

// simulate runs a test in a bubble, with a cluster that has a password.
func simulate(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		test(t, &cluster{Network: New(), t: t, password: "a password for the simulation"})
	})
}

// join starts a peer that dials the hub, which it starts first if necessary.
func (c *cluster) join(h *Host, options ...func(*mesh.Config)) *member {
	return c.joinWith(h, nil, options...)
}

// startHub starts the hub, and records what its switch sees.
func (c *cluster) startHub(options ...func(*mesh.Config)) {
	c.hub = c.start(c.Internet.AddHost(HostConfig{IPv6: true}), nil, options...)
	c.hub.sw.Observe(func(f *overlay.Frame, d vswitch.Decision) {
		if d.Hop != 0 {
			c.relayed.Add(int64(len(f.Data)))
		}
		if d.Hop != 0 && bytes.Contains(f.Data, []byte(secret)) {
			c.plaintext.Add(1)
		}
	})
}

// joinWith is like join, but the peer uses the given port unless it is nil.
func (c *cluster) joinWith(h *Host, port overlay.Port, options ...func(*mesh.Config)) *member {
	if c.hub == nil {
		c.startHub()
	}
	target := c.hub.Addrs()[0]
	if h.NoIPv4 {
		target = c.hub.Addrs()[1]
	}
	m := c.start(h, port, options...)
	require.NoError(c.t, m.router.Connect(false, target.String()))
	return m
}

func (c *cluster) start(h *Host, port overlay.Port, options ...func(*mesh.Config)) *member {
	c.size++
	m := &member{Host: h, tcp: c.TCP(h), name: peer.Name(0x020000000000 + c.size)}
	if port == nil {
		m.port = overlaytest.NewPort("test")
		port = m.port
	}
	socket, err := h.Listen(netip.AddrPortFrom(netip.IPv6Unspecified(), mesh.DefaultPort))
	require.NoError(c.t, err)
	m.sleeve, err = sleeve.New(sleeve.Config{Self: m.name, Socket: socket, Uplinks: uplinks{h, c.vpn}})
	require.NoError(c.t, err)
	overlays := append(m.sleeve.Overlays(), tcp.New())
	if c.kernel {
		overlays = append([]overlay.Overlay{kernelOverlay{overlays[0], c}}, overlays...)
	}
	m.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: m.name, Overlays: overlays, Port: port})
	require.NoError(c.t, err)
	cfg := mesh.Config{
		Name: m.name, Listen: netip.AddrPortFrom(netip.IPv6Unspecified(), mesh.DefaultPort), Network: m.tcp,
		Password: []byte(c.password), Plaintext: c.password == "",
		MinSecurity: mesh.SecurityLegacy, // some tests add a peer without extensions
	}
	for _, option := range options {
		option(&cfg)
	}
	m.router, err = mesh.New(cfg)
	require.NoError(c.t, err)
	require.NoError(c.t, m.router.SetDataPlane(bareplane.Of(m.sw)))
	m.router.Presence() // runs the tracker, as on a node
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{m.sleeve.Run, m.sw.Run, m.router.Run} {
		running.Go(func() { _ = run(ctx) })
	}
	m.stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(m.stop)
	synctest.Wait()
	return m
}

// behind returns a host behind a new NAT router.
func (c *cluster) behind(b Behaviour) *Host {
	return c.Internet.AddNAT("192.168.1.0", b).AddHost(HostConfig{})
}

// session returns what m reports about its session with another peer.
func (m *member) session(with *member) vswitch.SessionStatus {
	for _, s := range m.sw.Status().Sessions {
		if s.Peer == with.name {
			return s
		}
	}
	return vswitch.SessionStatus{}
}

// directAddr returns the remote address of m's direct path to another peer, or the zero value. Peers on
// one LAN connect at their published addresses, and the link of that connection replaces their session.
func (m *member) directAddr(to *member) netip.Addr {
	if s := m.session(to); s.Direct {
		return s.Link.Remote.Addr()
	}
	for _, c := range m.router.Status().Connections {
		if c.Name == to.name && c.State == "established" {
			return c.Link.Remote.Addr()
		}
	}
	return netip.Addr{}
}

// within waits for a condition, and returns how long that took.
func within(t *testing.T, limit time.Duration, what string, condition func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for !condition() {
		require.Less(t, time.Since(start), limit, what)
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(start)
}

// pinger sends full-size packets with the don't-fragment bit from a container on one peer to a container
// on another, which returns them.
type pinger struct {
	c              *cluster
	a, b           *member
	sent, answered atomic.Int64
	stop           func() // waits for the packets in flight
	detach         func() // frees the ports for another pinger
}

// ping waits until the peers have routes to each other, and attaches the containers.
func (c *cluster) ping(a, b *member, interval time.Duration) *pinger {
	within(c.t, 15*time.Second, "routes", func() bool {
		return a.sw.Forwarder().Reachable(b.name) && b.sw.Forwarder().Reachable(a.name)
	})
	p := &pinger{c: c, a: a, b: b}
	macA, macB := a.name.AppendBytes(nil), b.name.AppendBytes(nil)
	packet := func(to, from []byte) []byte {
		f := make([]byte, overlay.HeaderLen+1376)
		copy(f, bytes.Join([][]byte{to, from, {8, 0, 0x45, 0, 0, 0, 0, 0, 0x40}}, nil))
		binary.BigEndian.PutUint16(f[16:], 1376)
		copy(f[100:], secret)
		return f
	}
	request, reply := packet(macB, macA), packet(macA, macB)
	// As with ARP, the first frame is a broadcast, and its answer is the first unicast frame.
	who := bytes.Join([][]byte{bytes.Repeat([]byte{0xff}, 6), macA, {0x88, 0xb6}, make([]byte, 46)}, nil)
	here := bytes.Join([][]byte{macA, macB, {0x88, 0xb6}, []byte(secret)}, nil)
	require.NoError(c.t, a.port.Inject(who))
	tick := time.NewTicker(time.Hour)
	ctx, cancel := context.WithCancel(c.t.Context())
	p.detach = func() { cancel(); synctest.Wait() }
	go func() {
		for {
			select {
			case <-tick.C:
				p.sent.Add(1)
				_ = a.port.Inject(request)
			case f := <-b.port.Written():
				if bytes.Equal(f, who) {
					_ = b.port.Inject(here)
				} else if bytes.Equal(f, request) {
					_ = b.port.Inject(reply)
				}
			case f := <-a.port.Written():
				if bytes.Equal(f, here) {
					tick.Reset(interval)
				} else if bytes.Equal(f, reply) {
					p.answered.Add(1)
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	p.stop = func() { tick.Stop(); time.Sleep(time.Second) }
	within(c.t, time.Second, "first answer", func() bool { return p.answered.Load() > 0 })
	return p
}

// direct reports whether both peers send their frames straight to each other.
func (p *pinger) direct() bool {
	sendsTo := func(from, to *member) bool {
		return from.sw.Forwarder().Outbound(overlay.MAC(to.name.Bytes())).Hop == to.name
	}
	return sendsTo(p.a, p.b) && sendsTo(p.b, p.a)
}

// requireDirect waits for a direct path, and verifies that the frames really bypass the hub.
func (p *pinger) requireDirect(limit time.Duration) time.Duration {
	t := p.c.t
	t.Helper()
	took := within(t, limit, "direct path", p.direct)
	time.Sleep(500 * time.Millisecond)
	relayed, answered := p.c.relayed.Load(), p.answered.Load()
	time.Sleep(time.Second)
	require.Greater(t, p.answered.Load(), answered)
	require.Less(t, p.c.relayed.Load()-relayed, int64(1376), "only probes may cross the hub")
	return took
}

// requireNoLoss stops the pinger, and verifies that every packet was answered exactly once.
func (p *pinger) requireNoLoss() {
	p.c.t.Helper()
	p.stop()
	require.Equal(p.c.t, p.sent.Load(), p.answered.Load(), "answers")
}
