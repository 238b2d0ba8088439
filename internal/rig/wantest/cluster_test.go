package wantest

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/compose"
	"github.com/overweave/overweave/internal/compose/simulated"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
)

var logs = flag.Bool("logs", false, "print the logs of all hosts")

// A cluster is a number of hosts that dial hosts 2 and 3.
type cluster struct {
	*network
	t     *testing.T
	hosts []*host // from index 1
}

// A host has one container, which answers pings.
type host struct {
	*compose.Engines
	number int
	name   peer.Name
	addr   netip.Addr // as other hosts see it
	port   *overlaytest.Port
	stop   func()

	relayed atomic.Int64 // unicast frames of other hosts
	exposed atomic.Int64 // pings among those frames that the host could read
	flooded atomic.Int64 // flooded frames of other hosts that it has passed on

	mu       sync.Mutex
	sent     uint32
	requests map[ping]int // how often each request has arrived
	trips    map[uint32][]time.Duration
}

// A layout describes the hosts of a cluster.
type layout struct {
	size     int
	seed     uint64
	leaves   []int
	nat      bool // the branch is behind a NAT that forgets after 30 s
	noUDP    bool // the branch has only TCP
	fullMesh int
	lines    func(from, to int) line
	targets  map[int][]int           // if set, the only hosts that each host dials
	discover bool                    // the hosts discover each other, and seek direct paths, although targets is set
	firewall func(from, to int) bool // see network.firewall
}

// simulate runs a test in a bubble, on a cluster that has had time to settle.
func simulate(t *testing.T, l layout, test func(t *testing.T, c *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{network: newNetwork(l.seed), t: t, hosts: make([]*host, l.size+1)}
		c.forgets = l.nat
		c.firewall = l.firewall
		if l.lines != nil {
			c.setLines(l.lines)
		}

		for i := 2; i <= l.size; i++ {
			c.start(i, l)
		}
		c.start(branch, l)
		for from, targets := range l.targets {
			c.dial(from, targets...)
		}
		time.Sleep(time.Minute)
		test(t, c)
	})
}

func nameOf(number int) peer.Name { return peer.Name(0x020000000000 + number) }

func (c *cluster) start(number int, l layout) {
	lan := c.Internet
	if number == branch && l.nat {
		lan = lan.AddNAT("192.168.1.0", udpsim.Behaviour{}).LAN
	}
	c.startOn(lan.AddHost(udpsim.HostConfig{NoUDP: number == branch && l.noUDP}), number, l)
}

// restart starts a host again that has been stopped, and that is not behind NAT. It keeps only its name and its address.
func (c *cluster) restart(number int, l layout) {
	c.startOn(c.HostAt(c.hosts[number].addr), number, l)
}

func (c *cluster) startOn(machine *udpsim.Host, number int, l layout) {
	h := &host{
		number: number, name: nameOf(number), port: overlaytest.NewPort("test"),
		requests: map[ping]int{}, trips: map[uint32][]time.Duration{},
	}
	_, _, h.addr = machine.Route(netip.MustParseAddr("203.0.113.1"))
	c.mu.Lock()
	c.network.hosts[h.addr] = number
	c.mu.Unlock()

	sockets, err := compose.Listen(&simulated.Host{
		Addr: netip.IPv6Unspecified(), TCP: tcpStack{c.TCP(machine), c.network, number},
		ListenUDP: func(at netip.AddrPort) (sleeve.Conn, error) { return machine.Listen(at) },
	}, ":6783")
	require.NoError(c.t, err)

	router := mesh.Config{Name: h.name, Password: []byte("a password for the simulation"), FullMesh: l.fullMesh, Leaf: slices.Contains(l.leaves, number)}
	router.Store = new(record.MemStore) // so that it can announce its stop
	if *logs {
		router.Log = slog.New(slog.NewTextHandler(c.t.Output(), nil)).With("host", number)
	}
	for _, target := range c.hosts[2:min(4, len(c.hosts))] {
		if target != nil && l.targets == nil {
			router.Targets = append(router.Targets, target.addr.String())
		}
	}
	router.NoDiscovery = l.targets != nil && !l.discover

	plane := dataplane.Config{Host: dataplane.PortHost(h.port), Log: router.Log}
	plane.Router, err = compose.NewRouter(sockets, router)
	require.NoError(c.t, err)
	h.Engines, err = compose.New(plane, compose.Underlay{Sockets: sockets})
	require.NoError(c.t, err)
	pool := ipam.Config{Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Seed(nameOf(2))}
	require.NoError(c.t, h.AddControlPlane(compose.Config{IPAM: pool, Names: dns.Config{Hold: -1}}))

	c.hosts[number] = h
	c.run(h)
}

// dial adds targets to a host.
func (c *cluster) dial(from int, to ...int) {
	var targets []string
	for _, number := range to {
		targets = append(targets, c.hosts[number].addr.String())
	}
	require.NoError(c.t, c.hosts[from].Router.Connect(false, targets...))
}

func (c *cluster) run(h *host) {
	h.Switch.Observe(func(f *overlay.Frame, d vswitch.Decision) { c.observe(h, f, d) })

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	start := func(_ string, run func(context.Context) error) { running.Go(func() { _ = run(ctx) }) }
	h.Start(start)
	running.Go(func() { h.serve(ctx) })

	h.stop = func() { h.SkipDrain(); cancel(); running.Wait() }
	c.t.Cleanup(h.stop)
	synctest.Wait()
}

// maxHops exceeds every route in these clusters.
const maxHops = 8

func (c *cluster) observe(h *host, f *overlay.Frame, d vswitch.Decision) {
	if f.Hops > maxHops {
		c.t.Errorf("host %d: a frame from %s has crossed %d links", h.number, f.Src, f.Hops)
	}
	if d.Source == h.name {
		return
	}

	h.flooded.Add(int64(len(d.Flood)))
	if d.Hop != 0 {
		h.relayed.Add(1)
		if _, ok := parsePing(f.Data); ok {
			h.exposed.Add(1)
		}
	}
}

// startContainer does what a node does for a new container, as far as other hosts can tell.
func (h *host) startContainer(t *testing.T, id int) (name string) {
	name = fmt.Sprintf("container%d.weave.local", id)
	addr, err := h.IPAM.Allocate(t.Context(), name, netip.Prefix{})
	require.NoError(t, err)
	require.NoError(t, h.Names.Register(name, name, addr.Addr()))

	mac := binary.BigEndian.AppendUint32([]byte{6, 0}, uint32(id))
	require.NoError(t, h.port.Inject(gratuitousARP(mac, addr.Addr())))
	return name
}

// path returns the best path of the frames to another host.
func (h *host) path(to *host) vswitch.Path { return h.Switch.Forwarder().Path(to.name).Best }

// neighbours returns the numbers of the hosts to which the host has a connection.
func (h *host) neighbours() (numbers []int) {
	for _, c := range h.Router.Status().Connections {
		numbers = append(numbers, int(c.Name-nameOf(0)))
	}
	return numbers
}

// uplink returns the neighbour that the other hosts see as the way to a leaf.
func (c *cluster) uplink(leaf *host) *host {
	hops := leaf.Switch.Forwarder().Routes().Flood(leaf.name)
	require.Len(c.t, hops, 1)
	return c.hosts[hops[0]-nameOf(0)]
}

// megabytesADay measures the traffic of the branch in both directions while f runs.
func (c *cluster) megabytesADay(f func()) float64 {
	start := time.Now()
	upBefore, downBefore := c.bytes()
	f()

	up, down := c.bytes()
	return float64(up-upBefore+down-downBefore) / 1e6 * float64(24*time.Hour) / float64(time.Since(start))
}
