package e2e

import (
	"bytes"
	"slices"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/odp"
)

// The assertions in this file depend on the data path, so that the scenarios do not have to.

// requirePathInUse waits until all daemons report the data path for all links, and the underlay confirms
// it for hosts a and b.
func (c *pathCluster) requirePathInUse() {
	c.t.Helper()
	for _, h := range c.hosts() {
		waitFor(c.t, func() bool {
			r := h.report()
			require.Equal(c.t, c.path.mode, r.Bridge.Mode, r.Bridge.PortNote)
			good := slices.DeleteFunc(r.Router.Connections, func(conn mesh.ConnStatus) bool {
				return conn.State != "established" || conn.Link.Overlay != c.path.overlay() || conn.Link.Encrypted != c.path.password
			})
			return len(good) == len(c.hosts())-1 && len(r.Router.Peers) == len(c.hosts())
		})
	}
	// This payload has no marker, so that only a scenario's own traffic can satisfy checkSecrecy.
	c.awaitHops(c.echoBetween(c.a, c.b), bytes.Repeat([]byte{1}, distinctSize), c.path.wire, c.a, c.b)
	if c.offloaded {
		c.requireOffloadInUse()
	}
}

// awaitDataPath waits until the data path carries datagrams of a size between hosts a and b.
func (c *pathCluster) awaitDataPath(e *udpEcho, size int) {
	c.t.Helper()
	c.awaitHops(e, markedPayload(size), c.path.wire, c.a, c.b)
}

// awaitRoute waits until datagrams between the containers of the first and the last host pass through the
// given hosts, in any protocol.
func (c *pathCluster) awaitRoute(hosts ...*pathHost) {
	c.t.Helper()
	c.awaitHops(c.echoBetween(hosts[0], hosts[len(hosts)-1]), markedPayload(distinctSize), wireAny, hosts...)
}

// awaitHops waits until a series of datagrams is echoed without loss, and the underlay shows each
// datagram and its echo on each hop.
func (c *pathCluster) awaitHops(e *udpEcho, payload []byte, wire wireProtocol, hosts ...*pathHost) {
	c.t.Helper()
	const series = 10
	var echoed int
	var seen map[underlayHop]int
	done := false
	defer func() {
		if !done {
			c.t.Logf("%d of %d datagrams were echoed; packets of their size on the underlay: %v", echoed, series, seen)
		}
	}()
	waitFor(c.t, func() bool {
		start := len(c.underlay.packets())
		for echoed = 0; echoed < series && e.roundTrip(payload); {
			echoed++
		}
		seen = countHops(c.underlay.packets()[start:], len(payload))
		for i, to := range hosts[1:] {
			from := hosts[i]
			if seen[underlayHop{from.public, to.public, wire}] < series || seen[underlayHop{to.public, from.public, wire}] < series {
				return false
			}
		}
		return echoed == series
	})
	done = true
}

// checkSecrecy examines the packets since the previous call. With a password, no packet may be readable.
// Without a password, the payload must be found, which proves that the scenario would reveal a leak.
func (c *pathCluster) checkSecrecy() {
	c.t.Helper()
	leaks, payloads := c.underlay.takeReadable(c.t)
	if c.path.password {
		assert.Empty(c.t, leaks, "readable packets on the underlay, %d of them with the payload", payloads)
	} else if !c.t.Failed() {
		assert.Positive(c.t, payloads, "the watcher did not find the payload on an unencrypted path")
	}
}

// awaitFastestPath waits until frames between two containers on hosts a and b take the eBPF shortcut, if
// the data path has it. The shortcut bypasses the bridge's rules, so it needs the same tests.
func (c *pathCluster) awaitFastestPath(onA, onB *tenant) {
	c.t.Helper()
	c.awaitDataPath(newUDPEcho(c.t, onA.Namespace, onB.Namespace, onB.addr(0)), distinctSize)

	// A user namespace forbids eBPF, and User Mode Linux refuses the shortcut's unaligned reads.
	loadsPrograms := labtest.CanSwitchUser() && !lab.InGuest()
	if c.path.mode == "bridged_vxlan" && !c.path.password && loadsPrograms {
		labtest.NewStream(c.t, onA.Namespace, onB.Namespace, onB.addr(0))
		c.a.awaitProgram(onA.att.Port)
		c.b.awaitProgram(onB.att.Port)
		c.a.awaitShortcut()
		c.b.awaitShortcut()
	}
}

// awaitFDBEntry waits until a host's kernel tunnels frames for a container to the given host, or has no
// tunnel for the container if that host is nil. Only bridged_vxlan keeps this state in the FDB.
func (c *pathCluster) awaitFDBEntry(on *pathHost, container *lab.Namespace, to *pathHost) {
	c.t.Helper()
	if c.path.mode != "bridged_vxlan" {
		return
	}
	want := ""
	if to != nil {
		want = to.public.String()
	}
	waitFor(c.t, func() bool { return on.tunnelEnd(container) == want })
}

// awaitKernelForwarding waits until a kernel data path forwards between the containers of hosts a and b
// by itself. Traffic must be running.
func (c *pathCluster) awaitKernelForwarding() {
	c.t.Helper()
	c.requirePathInUse()
	if c.path.mode == "bridged_vxlan" {
		awaitOffloads(c.t, c.a.member, c.b.member)
	}
}

// requireForwardingWithoutDaemons checks that the kernel data paths neither lose nor duplicate a frame from
// host a to host b while daemons stop, are down, and adopt the kernel's state. Host b must be the active
// gateway to the printer, and must keep that role although there is a standby.
//
// The daemons of hosts a and b never run together while frames are counted. They therefore have no link
// that a late probe could take down, however busy the machine is.
func (c *pathCluster) requireForwardingWithoutDaemons(printer *lab.Namespace) {
	c.t.Helper()
	if !c.path.inKernel() {
		return
	}

	traffic := newSteadyTraffic(c.t)
	defer traffic.Close()
	require.NoError(c.t, traffic.Ping("to host b", c.a.container, c.b.addr.Addr(), markedPayload(56)))
	requireFlawless := func(when string, duration time.Duration) {
		c.t.Helper()
		time.Sleep(duration)
		for _, result := range takeReport(c.t, traffic, 10*time.Second) {
			require.True(c.t, result.Flawless(), "%s: %v", when, result)
		}
	}
	awaitSteadyState := func() {
		c.t.Helper()
		c.awaitKernelForwarding()
		takeReport(c.t, traffic, 0) // the first frames pass through user space
		takeReport(c.t, traffic, 0)
	}
	startAlone := func(h *pathHost) {
		c.t.Helper()
		h.startDaemon()
		waitFor(c.t, func() bool { return h.report().Datapath.Running })
	}
	const (
		moment       = 500 * time.Millisecond
		standbyWaits = 2 * time.Second // before it replaces a gateway that does not forward
	)

	require.NoError(c.t, traffic.Serve(printer, echoPort))
	traffic.Connect("through a route", c.a.container, printerEcho)
	awaitSteadyState()
	c.stopDaemons(syscall.SIGTERM, c.b)
	requireFlawless("host b has stopped", standbyWaits+moment)
	c.stopDaemons(syscall.SIGTERM, c.a, c.hub)
	requireFlawless("all hosts have stopped", moment)
	startAlone(c.b)
	requireFlawless("host b has started after a stop", moment)

	c.a.startDaemon()
	c.hub.startDaemon()
	awaitSteadyState()
	c.stopDaemons(syscall.SIGKILL, c.a)
	requireFlawless("host a was killed", moment)
	c.stopDaemons(syscall.SIGKILL, c.b, c.hub)
	requireFlawless("all hosts were killed", moment)
	startAlone(c.a)
	requireFlawless("host a has started after a kill", moment)

	c.b.startDaemon()
	c.hub.startDaemon()
}

// awaitNewTunnelKeys waits until host a has replaced the ESP keys that an earlier report shows.
func (c *pathCluster) awaitNewTunnelKeys(before api.Report) {
	c.t.Helper()
	if c.path.wire != wireESP {
		return
	}
	spi := func(r api.Report) uint32 {
		i := slices.IndexFunc(r.Encryption.Tunnels, func(s snapshot.Tunnel) bool { return s.Remote == c.b.public })
		require.GreaterOrEqual(c.t, i, 0, "no tunnel to host b")
		return r.Encryption.Tunnels[i].SPI
	}
	waitFor(c.t, func() bool { return spi(c.a.report()) != spi(before) })
}

// awaitLink waits until the link between two hosts uses the data path.
func (c *pathCluster) awaitLink(x, y *pathHost) {
	c.t.Helper()
	awaitOverlay(c.t, c.path.overlay(), x.member, y.member)
}

// awaitLinkThroughNAT waits until a host behind NAT has its final links to the public hosts, any of which
// may become its relay. A Linux router passes ESP. It does not pass VXLAN, whose replies go to another port.
func (c *pathCluster) awaitLinkThroughNAT(h *pathHost) {
	c.t.Helper()
	want := "sleeve2"
	if c.path.wire == wireESP {
		want = "fastdp2"
	}
	for _, public := range []*pathHost{c.hub, c.a, c.b} {
		awaitOverlay(c.t, want, h.member, public.member)
	}
}

// awaitRelaying waits until the data path carries datagrams on both sides of a relay. Open vSwitch must
// relay in the kernel, with one flow for each direction.
func (c *pathCluster) awaitRelaying(from, relay, to *pathHost) {
	c.t.Helper()
	echo, payload := c.echoBetween(from, to), markedPayload(distinctSize)
	c.awaitHops(echo, payload, c.path.wire, from, relay, to)
	if c.path.mode != "bridged_fastdp" || !c.path.inKernel() {
		return
	}
	var flows int
	var misses uint64
	defer func() {
		if c.t.Failed() {
			c.t.Logf("the relay has %d flows for relaying, and had %d misses during the last complete series", flows, misses)
		}
	}()
	waitFor(c.t, func() bool { // flows are replaced while the routes to a new host settle
		before := relay.report().Datapath
		for range 100 {
			if !echo.roundTrip(payload) {
				return false
			}
		}
		after := relay.report().Datapath
		flows = relay.relayFlows(from, to)
		misses = after.Counts["misses"] - before.Counts["misses"]
		return flows == 2 && misses < 50
	})
}

// relayFlows counts the Open vSwitch flows with which a host relays frames between two other hosts. It
// ignores the flows for other pairs, which remain from the time before those hosts had a link.
func (h *pathHost) relayFlows(x, y *pathHost) (count int) {
	h.t.Helper()
	idX, idY := uint64(x.report().Router.ShortID), uint64(y.report().Router.ShortID)
	vnis := []uint64{idX | idY<<12, idY | idX<<12}

	ctx := h.t.Context()
	var conn *odp.Conn
	require.NoError(h.t, h.Do(func() (err error) {
		conn, err = odp.Open(ctx, odp.Config{Timeout: waitAtMost})
		return err
	}))
	defer conn.Close()
	datapath, err := conn.Datapath(ctx, "datapath")
	require.NoError(h.t, err)

	for flow, err := range conn.Flows(ctx, datapath.Index, odp.DumpOptions{}) {
		require.NoError(h.t, err)
		tunnel, tunnelMask, _ := odp.Get[odp.Tunnel](flow.Match)
		_, macMask, _ := odp.Get[odp.Ethernet](flow.Match)

		// Flows that match a MAC address are for floods, which the host also delivers to its own ports.
		if tunnelMask.ID != 0 && slices.Contains(vnis, tunnel.ID) && macMask == (odp.Ethernet{}) {
			count++
		}
	}

	return count
}
