package failovertest

import (
	"bytes"
	"context"
	"encoding/hex"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/internal/rig/odptap"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

const (
	containerPort = "web"
	userPort      = "tap"
	tunnelPort    = "vxlan-6784"
)

// sparseSpec describes the hosts of a sparseCluster.
type sparseSpec struct {
	kernels     bool // Open vSwitch forwards the frames
	tap         bool // a user port connects the kernel to the switch, as in the daemon; otherwise upcalls do
	mixed       bool // every second host has no kernel datapath
	unencrypted bool
}

// sparseCluster is a sparse mesh with one container on each host. The hosts forward either in user space
// or in simulated kernels with Open vSwitch and ESP, which outlive the daemons.
type sparseCluster struct {
	sparseSpec

	t     *testing.T
	tcp   *meshtest.Network
	udp   *sleevetest.Network
	hosts []*sparseHost
	lossy atomic.Pointer[sparseHost] // loses 30 % of its datagrams in each direction
	cuts  sync.Map                   // of [2]netip.Addr: no frames or probes pass from the first address to the second
}

type sparseHost struct {
	c    *sparseCluster
	name peer.Name
	addr netip.Addr

	kernel *odptest.Kernel // nil in user space
	xfrm   *ipsectest.Kernel

	port   *overlaytest.Port
	sw     *vswitch.Switch
	router *mesh.Router
	stop   func()

	datagrams atomic.Int64 // sent by sleeve
	executed  atomic.Int64 // tunnel packets that the datapath has sent from user space
	mu        sync.Mutex
	received  [][]byte // by the container
}

// simulateSparse runs a test in a cluster of 12 hosts with about three connections each, for each overlay.
func simulateSparse(t *testing.T, test func(t *testing.T, c *sparseCluster, overlay string)) {
	t.Parallel()
	for _, name := range []string{"sleeve2", "fastdp2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, newSparseCluster(t, 12, name == "fastdp2"), name) })
		})
	}
}

func newSparseCluster(t *testing.T, size int, kernels bool) *sparseCluster {
	return sparseSpec{kernels: kernels}.newCluster(t, size)
}

func (spec sparseSpec) newCluster(t *testing.T, size int) *sparseCluster {
	c := &sparseCluster{sparseSpec: spec, t: t, tcp: meshtest.NewNetwork(time.Millisecond), udp: sleevetest.New(1)}
	for n := 1; n <= size; n++ {
		h := &sparseHost{c: c, name: peer.Name(0x020000000000 + n), addr: uplink(0, n)}
		if c.kernels && (n%2 == 1 || !c.mixed) {
			h.bootKernel()
		}
		c.hosts = append(c.hosts, h)
	}
	for _, h := range c.hosts {
		h.start()
	}
	time.Sleep(time.Minute)
	for _, h := range c.hosts {
		require.True(t, h.router.Status().Sparse)
		h.send(h.frameTo(bytes.Repeat([]byte{0xff}, 6)))
	}
	time.Sleep(time.Second)
	return c
}

func (h *sparseHost) start() {
	t, forwarder := h.c.t, vswitch.NewForwarder(h.name)
	socket, err := h.c.udp.Listen(netip.AddrPortFrom(h.addr, mesh.DefaultPort))
	require.NoError(t, err)
	o, err := sleeve.New(sleeve.Config{Self: h.name, Socket: sparseSocket{socket, h}})
	require.NoError(t, err)
	overlays, services := o.Overlays(), []func(context.Context) error{o.Run}
	if h.kernel != nil {
		config := fastdp.Config{Self: h.name, Forwarder: forwarder, Readers: 1, ODP: odp.Config{Dial: h.kernel.Dial}}
		if h.c.tap {
			config.UserPort = userPort
		}
		if !h.c.unencrypted {
			protector, err := ipsec.New(ipsec.Config{Kernel: h.xfrm})
			require.NoError(t, err)
			config.Protector = protector
			services = append(services, protector.Run)
		}

		dp, err := fastdp.New(config)
		require.NoError(t, err)
		require.NoError(t, dp.AddPort(t.Context(), containerPort))
		overlays, services = append(dp.Overlays(), overlays...), append(services, dp.Run)
	}
	var groups *gossip.State[vswitch.Memberships]
	port := overlaytest.NewPort("test")
	h.port = port
	h.sw, err = vswitch.NewSwitch(vswitch.SwitchConfig{
		Self: h.name, Overlays: overlays, Port: port, Forwarder: forwarder,
		Announce: func(m vswitch.Memberships) { groups.Change(func(vswitch.Memberships) vswitch.Memberships { return m }) },
	})
	require.NoError(t, err)

	password := []byte(simulationPassword)
	if h.c.unencrypted {
		password = nil
	}
	h.router, err = mesh.New(mesh.Config{
		Name: h.name, Listen: netip.AddrPortFrom(h.addr, mesh.DefaultPort), Network: h.c.tcp.Host(h.addr),
		Password: password, FullMesh: 4, ConnLimit: 4,
	})
	require.NoError(t, err)
	require.NoError(t, h.router.SetDataPlane(bareplane.Of(h.sw)))
	groups, err = gossip.NewState(h.router, vswitch.MulticastChannel, nil, vswitch.ParseMemberships, forwarder.SetMemberships)
	require.NoError(t, err)
	require.NoError(t, h.router.Connect(false, uplink(0, 1+int(h.addr.As4()[3])%len(h.c.hosts)).String()))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range append(services, h.sw.Run, h.router.Run) {
		running.Go(func() { _ = run(ctx) })
	}
	running.Go(func() {
		tap := h.c.tap && h.kernel != nil
		if tap {
			time.Sleep(time.Millisecond) // the datapath has to attach the port first
		}

		for {
			select {
			case frame := <-port.Written():
				if tap {
					h.inject(userPort, frame)
				} else {
					h.receive(frame)
				}
			case <-ctx.Done():
				return
			}
		}
	})
	h.stop = func() { cancel(); running.Wait() }
	t.Cleanup(h.stop)
}

// sparseSocket counts datagrams, and drops them on paths that are cut.
type sparseSocket struct {
	*sleevetest.Conn
	h *sparseHost
}

func (s sparseSocket) WriteBatch(msgs []sleeve.Message) (int, error) {
	for i, m := range msgs {
		if s.h.datagrams.Add(1); !s.h.c.isCut(s.h.addr, m.Remote.Addr()) {
			if _, err := s.Conn.WriteBatch(msgs[i : i+1]); err != nil {
				return i, err
			}
		}
	}
	return len(msgs), nil
}

func (c *sparseCluster) isCut(from, to netip.Addr) bool {
	_, cut := c.cuts.Load([2]netip.Addr{from, to})
	if h := c.lossy.Load(); h != nil && (h.addr == from || h.addr == to) && rand.N(10) < 3 {
		return true
	}
	return cut
}

// cut drops all datagrams and tunnel packets between two hosts.
func (c *sparseCluster) cut(a, b *sparseHost) {
	c.cuts.Store([2]netip.Addr{a.addr, b.addr}, true)
	c.cuts.Store([2]netip.Addr{b.addr, a.addr}, true)
}

// strangers returns the hosts to which a host has no connection.
func (h *sparseHost) strangers() []*sparseHost {
	connections := h.router.Status().Connections
	return slices.DeleteFunc(slices.Clone(h.c.hosts), func(other *sparseHost) bool {
		return other == h || slices.ContainsFunc(connections, func(c mesh.ConnStatus) bool { return c.Name == other.name })
	})
}

// path returns the kind and the overlay of the best path to another host.
func (h *sparseHost) path(to *sparseHost) string {
	best := h.sw.Forwarder().Path(to.name).Best
	return best.Kind + " " + best.Overlay
}

// packets returns the number of probes and other packets that the host's overlays have sent from user space.
func (h *sparseHost) packets() int {
	return int(h.datagrams.Load() + h.executed.Load())
}

func (h *sparseHost) mac() []byte { return h.name.AppendBytes(nil) }

// frameTo returns a frame from the host's container.
func (h *sparseHost) frameTo(dst []byte) []byte {
	return slices.Concat(dst, h.mac(), []byte{0x88, 0xb6}, make([]byte, 46))
}

// send sends a frame from the host's container, and waits until it has arrived wherever it goes at once.
func (h *sparseHost) send(frame []byte) {
	if h.kernel == nil {
		require.NoError(h.c.t, h.port.Inject(frame))
		synctest.Wait()
		return
	}

	h.inject(containerPort, frame)
	synctest.Wait()
}

// bootKernel gives the host a kernel. The packets that a daemon executes leave it like the frames of a flow.
func (h *sparseHost) bootKernel() {
	h.kernel, h.xfrm = odptest.New(), ipsectest.NewKernel()

	executed := make(chan odptest.Output, 1024) // the tap must not call a kernel
	odptap.Use(h.kernel, func(port string, frame []byte, tunnel *odp.Tunnel) {
		if tunnel != nil {
			h.executed.Add(1)
		}
		executed <- odptest.Output{Port: port, Frame: frame, Tunnel: tunnel}
	})

	go func() {
		for {
			select {
			case out := <-executed:
				h.output(out)
			case <-h.c.t.Context().Done():
				return
			}
		}
	}()
}

// inject applies the kernel's flows to a frame.
func (h *sparseHost) inject(port string, frame []byte, metadata ...odp.Key) {
	result, err := h.kernel.Inject(port, frame, metadata...)
	require.NoError(h.c.t, err)
	for _, out := range result.Outputs {
		h.output(out)
	}
}

// output passes a frame to the container or the switch, or to another kernel if ESP allows it.
func (h *sparseHost) output(out odptest.Output) {
	switch {
	case out.Port == containerPort:
		h.receive(out.Frame)
	case out.Port == userPort:
		require.NoError(h.c.t, h.port.Inject(out.Frame))
	case out.Tunnel != nil && !h.c.isCut(h.addr, out.Tunnel.Dst):
		to, outer := h.c.hosts[hostOf(out.Tunnel.Dst)-1], *out.Tunnel
		outer.Flags = odp.TunnelKey
		packet := ipsectest.Packet{Src: outer.Src, Dst: outer.Dst, Port: fastdp.DefaultPort}
		if h.c.unencrypted || ipsectest.Send(h.xfrm, to.xfrm, packet).Outcome == ipsectest.Encrypted {
			to.inject(tunnelPort, out.Frame, outer)
		}
	}
}

func (h *sparseHost) receive(frame []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.received = append(h.received, frame)
}

// frames returns the frames that the host's container has received.
func (h *sparseHost) frames() [][]byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.received)
}

// groupMAC is the multicast group that join subscribes to.
var groupMAC = []byte{0x01, 0x00, 0x5e, 1, 2, 3}

// join sends an IGMP report from the host's container.
func (h *sparseHost) join() {
	report, err := hex.DecodeString("080046c00020000040000102e8f20a200001ef010203940400001600f8faef010203")
	require.NoError(h.c.t, err)
	h.send(slices.Concat(groupMAC, h.mac(), report))
}

// copies returns how often the host's container has received a frame.
func (h *sparseHost) copies(frame []byte) (n int) {
	for _, f := range h.frames() {
		if bytes.Equal(f, frame) {
			n++
		}
	}
	return n
}

// talk sends a frame in each direction every 50 ms, and returns the number of frames that were lost.
// Duplicates count as negative losses.
func (c *sparseCluster) talk(a, b *sparseHost, d time.Duration) (lost int) {
	request, reply := a.frameTo(b.mac()), b.frameTo(a.mac())
	lost = b.copies(request) + a.copies(reply)
	for range d / (50 * time.Millisecond) {
		a.send(request)
		b.send(reply)
		lost += 2
		time.Sleep(50 * time.Millisecond)
	}
	return lost - b.copies(request) - a.copies(reply)
}
