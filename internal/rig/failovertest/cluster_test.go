package failovertest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/overlay/tcp"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
)

// cluster is a set of real routers, switches and sleeve overlays on a simulated network.
type cluster struct {
	t     *testing.T
	tcp   *meshtest.Network
	udp   *udpsim.Network
	hosts map[int]*clusterHost
	downs atomic.Int64 // paths that any host has declared down

	password  string
	withPorts bool // the targets have a port
	advertise bool // each host advertises an address that the others neither list nor see

	mu            sync.Mutex
	rand          *rand.Rand
	delay, jitter time.Duration // of a datagram
	loss          float64
	drop          func(from, to netip.Addr, size int) bool
}

// clusterHost is one host.
type clusterHost struct {
	store record.Store
	*udpsim.Host
	port   *overlaytest.Port
	sw     *vswitch.Switch
	router *mesh.Router
	stop   func()
}

// uplink returns the address of host n on a network.
func uplink(network, n int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(network), byte(n)})
}

func hostOf(a netip.Addr) int { return int(a.As4()[3]) }

// newCluster starts hosts 1 to size, with two uplinks each. If relayed is set, hosts 1 and 2 cannot
// connect to each other. The hosts in legacy do not offer fast failover.
func newCluster(t *testing.T, size int, relayed bool, legacy ...int) *cluster {
	c := newEmptyCluster(t, relayed)
	for n := 1; n <= size; n++ {
		c.start(n, size, slices.Contains(legacy, n))
	}
	time.Sleep(10 * time.Second)
	return c
}

const simulationPassword = "a password for the simulation"

func newEmptyCluster(t *testing.T, relayed bool) *cluster {
	c := &cluster{
		t: t, tcp: meshtest.NewNetwork(time.Millisecond), hosts: map[int]*clusterHost{}, udp: udpsim.New(1, udpsim.Conditions{}),
		rand: rand.New(rand.NewPCG(1, 2)), delay: time.Millisecond, password: simulationPassword,
	}
	c.udp.Shape(c.shape)
	if relayed {
		c.tcp.Cut(uplink(0, 1), uplink(0, 2))
	}
	return c
}

// start starts a host that dials the hosts with higher numbers.
func (c *cluster) start(n, size int, legacy bool) {
	spec := hostSpec{port: overlaytest.NewPort("test"), legacy: legacy}
	for other := n + 1; other <= size; other++ {
		spec.targets = append(spec.targets, other)
	}
	c.startWith(n, spec)
}

type hostSpec struct {
	port    overlay.Port
	targets []int
	legacy  bool
	resume  record.Store // of the previous run, or nil
}

func (c *cluster) startWith(n int, spec hostSpec) {
	h := &clusterHost{Host: c.udp.HostAt(uplink(0, n))}
	h.port, _ = spec.port.(*overlaytest.Port)
	c.hosts[n] = h
	c.setAddrs(n, uplink(0, n), uplink(1, n))
	name := peer.Name(0x020000000000 + n)
	socket, err := h.Listen(netip.MustParseAddrPort("0.0.0.0:6783"))
	require.NoError(c.t, err)
	o, err := sleeve.New(sleeve.Config{Self: name, Socket: socket, Uplinks: h})
	require.NoError(c.t, err)
	h.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{Self: name, Overlays: append(o.Overlays(), tcp.New()), Port: spec.port})
	require.NoError(c.t, err)

	var public netip.AddrPort
	if c.advertise {
		public = netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}), 7000)
	}
	h.store = cmp.Or[record.Store](spec.resume, new(record.MemStore))
	h.router, err = mesh.New(mesh.Config{
		Name: name, Listen: netip.AddrPortFrom(uplink(0, n), 6783), Network: c.tcp.Host(uplink(0, n)),
		Password: []byte(c.password), NoDeltas: spec.legacy, Log: slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: slog.LevelDebug})),
		Advertise:   public,
		Store:       h.store,
		MinSecurity: mesh.SecurityLegacy, // some tests add a legacy host
	})
	require.NoError(c.t, err)
	require.NoError(c.t, h.router.SetDataPlane(bareplane.Of(h.sw)))
	h.router.Presence() // runs the tracker, as on a node
	for _, other := range spec.targets {
		target := uplink(0, other).String()
		if c.withPorts {
			target += ":6783"
		}
		require.NoError(c.t, h.router.Connect(false, target))
	}
	h.router.Resume()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{o.Run, h.sw.Run, h.router.Run} {
		running.Go(func() { _ = run(ctx) })
	}
	h.stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(h.stop)
}

// Write receives the log lines of all routers.
func (c *cluster) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(`"direct path changed" up=false`)) {
		c.downs.Add(1)
	}
	return len(line), nil
}

// change changes the network.
func (c *cluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) setAddrs(n int, addrs ...netip.Addr) { c.hosts[n].SetAddrs(addrs...) }

// dropUDP drops the datagrams between the hosts for which f returns true.
func (c *cluster) dropUDP(f func(from, to int) bool) {
	c.change(func() { c.drop = func(from, to netip.Addr, _ int) bool { return f(hostOf(from), hostOf(to)) } })
}

// isolate cuts a host off from all others, and returns a function that reconnects it.
func (c *cluster) isolate(n int) (heal func()) {
	c.dropUDP(func(from, to int) bool { return from == n || to == n })
	for other := range c.hosts {
		c.tcp.Cut(uplink(0, n), uplink(0, other))
	}
	return func() {
		c.change(func() { c.drop = nil })
		for other := range c.hosts {
			c.tcp.Heal(uplink(0, n), uplink(0, other))
		}
	}
}

// conn returns what host from reports about its connection to host to.
func (c *cluster) conn(from, to int) mesh.ConnStatus {
	for _, conn := range c.hosts[from].router.Status().Connections {
		if conn.Name == c.hosts[to].sw.Forwarder().Self() {
			return conn
		}
	}
	return mesh.ConnStatus{}
}

// shape implements [udpsim.Shaper].
func (c *cluster) shape(from, to netip.AddrPort, size int) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rand.Float64() < c.loss || c.drop != nil && c.drop(from.Addr(), to.Addr(), size) {
		return -1
	}
	return c.delay + time.Duration(c.rand.Float64()*float64(c.jitter))
}

// pinger sends IPv4 packets from a container on host 1 to a container on host 2, which returns them.
type pinger struct {
	mu      sync.Mutex
	last    time.Time
	longest time.Duration
}

// ping starts a pinger. The packets may be fragmented; an answer counts when its first fragment arrives.
func (c *cluster) ping(interval time.Duration, size int) *pinger {
	packet := func(from, to byte) []byte {
		f := append([]byte{2, 1, 0, 0, 0, to, 2, 1, 0, 0, 0, from, 8, 0, 0x45}, make([]byte, size-1)...)
		binary.BigEndian.PutUint16(f[16:], uint16(size))
		return f
	}
	first := func(f []byte) bool { return len(f) > 21 && f[12] == 8 && f[13] == 0 && f[21] == 0 }
	p, one, two := &pinger{}, c.hosts[1].port, c.hosts[2].port
	request, reply := packet(1, 2), packet(2, 1)
	ctx := c.t.Context()
	go func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				_ = one.Inject(request)
			case f := <-two.Written():
				if first(f) {
					_ = two.Inject(reply)
				}
			case f := <-one.Written():
				if first(f) {
					p.mu.Lock()
					p.last, p.longest = time.Now(), max(p.longest, time.Since(p.last))
					p.mu.Unlock()
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	time.Sleep(3 * time.Second)
	return p
}

// gap lets time pass, and returns the longest time without an answer during it.
func (p *pinger) gap(d time.Duration) time.Duration {
	p.mu.Lock()
	p.last, p.longest = time.Now(), 0
	p.mu.Unlock()
	time.Sleep(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(p.longest, time.Since(p.last))
}
