package shortcut

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestRouteChangesMatterOnlyToUnencryptedTunnels(t *testing.T) {
	e := &engine{Shortcut: &Shortcut{wake: make(chan struct{}, 1)}}
	change := nlwatch.Batch{Messages: []nlwatch.Message{{Type: unix.RTM_NEWROUTE}}}
	e.networkChanged(change)
	require.True(t, e.stale.routes)
	require.Empty(t, e.wake)

	e.routes = map[path]route{{}: {}}
	e.networkChanged(change)
	require.Len(t, e.wake, 1)
}

func TestNotificationsThatMatter(t *testing.T) {
	const bridgeIndex, uplink, active, idle = 2, 3, 4, 5
	activeMAC := overlay.MAC{2, 1}
	u32 := func(kind uint16, n uint32) []byte { return nlmsg.Attr(kind, binary.NativeEndian.AppendUint32(nil, n)) }
	link := func(index int, flags, master uint32) nlwatch.Message {
		header := nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, index)
		binary.NativeEndian.PutUint32(header[8:], flags)
		return nlwatch.Message{Type: unix.RTM_NEWLINK, Data: append(header, u32(unix.IFLA_MASTER, master)...)}
	}
	filter := func(index int) nlwatch.Message {
		return nlwatch.Message{Type: unix.RTM_NEWTFILTER, Data: nlmsg.Header(20, unix.AF_UNSPEC, index)}
	}
	entry := func(mac overlay.MAC) nlwatch.Message {
		return nlwatch.Message{Type: unix.RTM_NEWNEIGH, Data: append(nlmsg.Header(unix.SizeofNdMsg, unix.AF_BRIDGE, idle), nlmsg.Attr(unix.NDA_LLADDR, mac[:])...)}
	}
	settings := func(attrs ...[]byte) nlwatch.Message {
		return nlwatch.Message{Type: unix.RTM_NEWNETCONF, Data: append(make([]byte, 4), slices.Concat(attrs...)...)}
	}
	for name, c := range map[string]struct {
		m           nlwatch.Message
		due, routes bool
	}{
		"idle port":                   {link(idle, unix.IFF_UP|unix.IFF_LOWER_UP, bridgeIndex), false, false},
		"new device":                  {link(idle, 0, 0), false, false},
		"settings of a new device":    {settings(u32(2, 1), u32(3, 1)), false, false},
		"filter on an idle port":      {filter(idle), false, false},
		"idle address":                {entry(overlay.MAC{2, 2}), false, false},
		"active port":                 {link(active, unix.IFF_UP, bridgeIndex), true, false},
		"filter on an active port":    {filter(active), true, false},
		"active address":              {entry(activeMAC), true, false},
		"bridge":                      {link(bridgeIndex, 0, 0), true, true},
		"uplink goes down":            {link(uplink, 0, 0), true, true},
		"filter on the uplink":        {filter(uplink), true, true},
		"filter in a shared block":    {filter(-1), true, true},
		"another device gets carrier": {link(idle, unix.IFF_UP|unix.IFF_LOWER_UP, 0), true, true},
		"rp_filter":                   {settings(u32(3, 1)), true, true},
	} {
		b := netDevice{index: bridgeIndex}
		e := &engine{
			Shortcut: new(Shortcut), changes: newChanges(), devices: devices{bridge: b}, routeDevices: map[int]bool{uplink: true},
			known: known{bridge: b, ports: map[int]netDevice{active: {}}, fdb: map[overlay.MAC]int{activeMAC: active}},
		}
		e.networkChanged(nlwatch.Batch{Messages: []nlwatch.Message{c.m}})
		require.Equal(t, c.due, e.applyChanges(), name)
		require.Equal(t, c.routes, e.stale.routes, name)
	}
}

func FuzzNotifications(f *testing.F) {
	f.Add(uint16(unix.RTM_NEWLINK), make([]byte, unix.SizeofIfInfomsg))
	f.Add(uint16(unix.RTM_NEWNEIGH), []byte{})
	f.Fuzz(func(_ *testing.T, kind uint16, data []byte) {
		c := newChanges()
		c.add(nlwatch.Message{Type: kind, Data: data}, 1)
	})
}

// steppedEngine replaces the engine of a host with an engine that the test drives itself. deliver passes the
// notifications so far to the engine.
func steppedEngine(t *testing.T, h *host) (e *engine, deliver func()) {
	h.stop()
	ns, err := os.Open(h.Path())
	require.NoError(t, err)
	defer ns.Close()
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: h.routeGroups(), NetNS: int(ns.Fd())})
	require.NoError(t, err)
	t.Cleanup(func() { _ = w.Close() })
	h.do(t, func() (err error) { e, err = newEngine(h.Shortcut); return err })
	t.Cleanup(e.close)
	h.kernel = e
	return e, func() { e.networkChanged(w.Drain()) }
}

// Idle containers must not add to the kernel requests of a check, an attach or a detach.
func TestRequestsAtTwoSizes(t *testing.T) {
	labtest.SkipUnlessCountable(t)
	a, b := newHosts(t, Config{})
	e, deliver := steppedEngine(t, a)
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	// Like the node's bridge, this bridge must not take the address of a new port.
	a.do(t, func() error { return netlink.LinkSetHardwareAddr(mustLink(bridge), []byte{2, 0, 0, 0, 1, 0}) })
	attached := byte(0)
	attach := func() (port string) {
		attached++
		port = fmt.Sprint("idle", attached)
		a.attach(t, port, overlay.MAC{2, 1, attached}, netip.AddrFrom4([4]byte{10, 32, 1, attached}))
		a.do(t, func() error {
			hooked, p := tchook.Port{Name: port, Index: mustLink(port).Attrs().Index}, checks.Port{Range: subnet}
			_, err := tchook.NewKeeper(bridge).SetChecks(hooked, tcchecks.Sent(p), tcchecks.Received(p))
			return err
		})
		return port
	}
	count := func(pass func()) int {
		deliver()
		e.routesRead = time.Now() // otherwise the routes could expire on a slow machine
		return labtest.CountRequests(t, a.Namespace, pass)
	}
	type requests struct{ check, attach, detach int }
	measure := func(idle byte) requests {
		for attached < idle {
			attach()
		}
		// The first checks catch up with the set-up, of which the kernel reports some parts late.
		least := requests{math.MaxInt, math.MaxInt, math.MaxInt}
		for range 4 {
			require.True(t, answers(conn, 1, patience))
			least.check = min(least.check, count(e.check))
			port := attach()
			least.attach = min(least.attach, count(e.update))
			a.do(t, func() error { return device.RemovePair(port) })
			least.detach = min(least.detach, count(e.update))
		}
		require.Equal(t, 1, a.Status().Ports, a.Status().Reason)
		return least
	}
	few := measure(1)
	require.Positive(t, few.check)
	require.Equal(t, requests{check: few.check}, few)
	require.Equal(t, few, measure(16))
}

func TestOnlyActiveContainersHaveTheProgram(t *testing.T) {
	a, b := newHosts(t, Config{})
	e, deliver := steppedEngine(t, a)
	check := func() { deliver(); a.do(t, func() error { e.check(); return nil }) }
	check()
	require.Zero(t, a.Status().Ports)

	// The new container only sends, so no received frame can make it active.
	newer := a.attach(t, "newer", overlay.MAC{2, 1}, netip.MustParseAddr("10.32.0.9"))
	in, err := b.container.ListenPacket("udp4", ":9")
	require.NoError(t, err)
	defer in.Close()
	conn := dial(t, newer, netip.AddrPortFrom(b.addr, 9))
	for range 2 {
		check() // renews the lease
		require.True(t, arrives(conn, in))
	}
	require.Equal(t, 1, a.Status().Ports)
	require.Positive(t, a.Status().Sent.Frames)

	check()
	e.active.update(nil, time.Now().Add(idleTimeout))
	check()
	require.Zero(t, a.Status().Ports)
	require.Empty(t, e.locals)
}

func TestActiveSet(t *testing.T) {
	s, now := activeSet{}, time.Now()
	steady, brief := overlay.MAC{2, 1}, overlay.MAC{2, 2}
	s.update(map[overlay.MAC]uint64{steady: 10, brief: 100}, now)
	s.update(map[overlay.MAC]uint64{steady: 10}, now.Add(idleTimeout-1))
	require.EqualValues(t, 15, s[steady].load)
	require.EqualValues(t, 50, s[brief].load)
	s.update(nil, now.Add(idleTimeout))
	require.Contains(t, s, steady)
	require.NotContains(t, s, brief)
}

func TestBusiestPortsSend(t *testing.T) {
	load, senders := map[int]uint64{}, map[int]bool{}
	for port := 1; port <= 1000; port++ {
		load[port] = uint64(port)
	}
	for check := 1; check <= 2*maxSenders/maxNewSenders; check++ {
		senders = chooseSenders(load, senders)
		require.Len(t, senders, min(check*maxNewSenders, maxSenders))
	}
	const weakest = 1001 - maxSenders
	for port := weakest; port <= 1000; port++ {
		require.True(t, senders[port], port)
	}
	load[1] = 2 * weakest
	require.Equal(t, senders, chooseSenders(load, senders), "a similar load replaces no port")
	load[1] = 3 * weakest
	senders = chooseSenders(load, senders)
	require.True(t, senders[1])
	require.False(t, senders[weakest])
}

func TestManySubnets(t *testing.T) {
	near, far := overlay.MAC{2, 0, 0, 0, 0, 1}, overlay.MAC{2, 0, 0, 0, 0, 2}
	v := newVerdicts(t, []*isolatedPort{{}, {mac: near, index: loopback}})
	v.addRemote(far)
	carries := func(from, to string) bool {
		header := []byte{8, 0, 0x45, 0, 0, 60, 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0}
		source, destination := netip.MustParseAddr(from), netip.MustParseAddr(to)
		if source.Is6() {
			header = []byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, 40, unix.IPPROTO_UDP, 64}
		}
		return v.receives(slices.Concat(near[:], far[:], header, source.AsSlice(), destination.AsSlice(), make([]byte, 40)))
	}
	all := []netip.Prefix{netip.MustParsePrefix("172.16.0.1/24"), netip.MustParsePrefix("172.16.0.1/16"), {}}
	for i := range 1000 {
		all = append(all, netip.MustParsePrefix(fmt.Sprintf("10.%d.%d.1/24", 64+i/250, i%250)), netip.MustParsePrefix(fmt.Sprintf("fd00:%d::1/64", i)))
	}
	require.NoError(t, v.setSubnets(outermost(all)))
	require.True(t, carries("10.67.249.1", "10.67.249.2"))
	require.True(t, carries("fd00:999::1", "fd00:999::2"))
	require.True(t, carries("172.16.0.1", "172.16.9.1"), "a smaller subnet must not hide a larger subnet")
	require.False(t, carries("10.67.249.1", "10.67.248.2"), "between subnets")
	require.False(t, carries("fd00:999::1", "fd00:998::2"), "between subnets")
	require.False(t, carries("10.32.0.1", "10.32.0.2"), "a removed subnet")
	require.False(t, carries("fd32::1", "fd32::2"), "a removed subnet")
	require.NoError(t, v.err)
}
