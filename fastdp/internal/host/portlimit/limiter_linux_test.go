package portlimit

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	links "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const limit = 64

// bridge is a Linux bridge in its own namespace.
type bridge struct {
	*lab.Namespace
	kernel
	socket      int
	ports, ends map[string]int
}

func newBridge(t *testing.T, ports ...string) *bridge {
	host, err := labtest.New(t).Host("h")
	require.NoError(t, err)
	b := &bridge{Namespace: host.Namespace, ports: map[string]int{}, ends: map[string]int{}}
	require.NoError(t, b.Do(func() error {
		// Router solicitations and MLD reports would add FDB entries at random moments.
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0); !os.IsNotExist(err) {
			require.NoError(t, err)
		}
		br := &links.Bridge{LinkAttrs: links.LinkAttrs{Name: "br", Flags: 1}}
		require.NoError(t, links.LinkAdd(br))
		for _, name := range ports {
			port := links.NewVeth(links.LinkAttrs{Name: name, MasterIndex: br.Index, Flags: 1})
			port.PeerName = name + "-end"
			require.NoError(t, links.LinkAdd(port))
			end, err := links.LinkByName(port.PeerName)
			require.NoError(t, err)
			require.NoError(t, links.LinkSetUp(end))
			b.ports[name], b.ends[name] = port.Index, end.Attrs().Index
		}
		b.conn, err = netlink.Dial(unix.NETLINK_ROUTE, nil)
		require.NoError(t, err)
		b.socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
		return err
	}))
	t.Cleanup(func() { _, _ = b.conn.Close(), unix.Close(b.socket) })
	for _, name := range ports {
		eventually(t, func() bool { b.send(name, 0, 1); return b.knows(name, 0) })
	}
	return b
}

func (b *bridge) mac(port string, i int) []byte {
	return []byte{2, byte(b.ports[port]), 0, byte(i >> 16), byte(i >> 8), byte(i)}
}

// send sends broadcasts from n source addresses into a port.
func (b *bridge) send(port string, first, n int) {
	for i := first; i < first+n; i++ {
		frame := slices.Concat(slices.Repeat([]byte{0xff}, 6), b.mac(port, i), []byte{0x88, 0xb5}, make([]byte, 46))
		_ = unix.Sendto(b.socket, frame, 0, &unix.SockaddrLinklayer{Ifindex: int(b.ends[port])})
	}
}

func (b *bridge) entries(port string) []entry {
	entries, _ := b.learned(b.ports[port])
	return entries
}

func (b *bridge) knows(port string, i int) bool {
	return slices.ContainsFunc(b.entries(port), func(e entry) bool {
		return slices.Equal(nlmsg.Value(e.msg[unix.SizeofNdMsg:]).Get(unix.NDA_LLADDR), b.mac(port, i))
	})
}

func (b *bridge) locked(port string) bool {
	ports, _ := b.lockedPorts()
	return slices.Contains(ports, b.ports[port])
}

func eventually(t *testing.T, f func() bool) {
	t.Helper()
	require.Eventually(t, f, time.Minute, 10*time.Millisecond)
}

func TestFloodedPort(t *testing.T) {
	b := newBridge(t, "flooder", "quiet", "uplink")
	require.NoError(t, b.setFlag(b.ports["quiet"], unix.IFLA_BRPORT_LOCKED, true))
	if !b.locked("quiet") {
		t.Skip("the kernel has no locked bridge ports")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- b.Do(func() error {
			return Run(ctx, Config{Bridge: "br", Max: limit, Exempt: []string{"uplink"}, Log: slog.New(slog.DiscardHandler)})
		})
	}()
	eventually(t, func() bool { return !b.locked("quiet") }) // as if a crashed run had locked it

	b.send("uplink", 1, 2*limit)
	next := 1
	eventually(t, func() bool { b.send("flooder", next, 2000); next += 2000; return b.locked("flooder") })
	eventually(t, func() bool { return len(b.entries("flooder")) == limit })
	b.send("flooder", next, 2000)
	b.send("quiet", 1, 1)
	eventually(t, func() bool { return b.knows("quiet", 1) })
	require.Len(t, b.entries("flooder"), limit)
	require.True(t, b.knows("flooder", 0), "the container's own address is the oldest")
	require.Greater(t, len(b.entries("uplink")), limit)

	cancel()
	require.NoError(t, <-done)
	require.False(t, b.locked("flooder"))
}

// The flood is over before the limiter reads its socket, so all that it learns is that notifications were lost.
func TestFloodOverflowsNotifications(t *testing.T) {
	b := newBridge(t, "p")
	var events *nlwatch.Watcher
	require.NoError(t, b.Do(func() (err error) {
		events, err = nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_NEIGH}})
		return err
	}))
	defer events.Close()
	b.send("p", 1, 15_000)

	// The limiter logs the full port, which ends its wait for further notifications.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	l := &limiter{
		Config: Config{Bridge: "br", Max: limit, Log: slog.New(slog.NewTextHandler(canceler(cancel), nil))},
		kernel: b.kernel, counts: map[int]int{}, full: map[int]*fullPort{},
	}
	require.NoError(t, l.follow(ctx, events))
	require.Contains(t, l.full, b.ports["p"])
}

// A canceler cancels a context when something is written to it.
type canceler context.CancelFunc

func (c canceler) Write(p []byte) (int, error) {
	c()
	return len(p), nil
}

func TestPortUnlocksWhenEntriesAge(t *testing.T) {
	b := newBridge(t, "p")
	port := b.ports["p"]
	l := &limiter{
		Config: Config{Bridge: "br", Max: limit, Log: slog.New(slog.DiscardHandler)},
		kernel: b.kernel, counts: map[int]int{}, full: map[int]*fullPort{},
	}
	b.send("p", 1, 2*limit)
	eventually(t, func() bool { return b.knows("p", 2*limit) })
	require.NoError(t, l.overflow(port))

	require.NoError(t, b.setFlag(port, unix.IFLA_BRPORT_LOCKED, false)) // like a kernel without locked ports
	b.send("p", 1000, limit)
	eventually(t, func() bool { return b.knows("p", 999+limit) })
	require.NoError(t, l.enforce(port))
	b.send("p", 2000, limit)
	require.Len(t, b.entries("p"), limit)

	for _, e := range b.entries("p")[:limit/2] {
		require.NoError(t, b.forget(e))
	}
	require.NoError(t, l.enforce(port))
	require.Empty(t, l.full)
	eventually(t, func() bool { b.send("p", 3000, 1); return b.knows("p", 3000) })
}

func TestPortBelowLimitStaysOpen(t *testing.T) {
	b := newBridge(t, "p")
	l := &limiter{
		Config: Config{Bridge: "br", Max: limit, Log: slog.New(slog.DiscardHandler)},
		kernel: b.kernel, counts: map[int]int{}, full: map[int]*fullPort{},
	}
	const used = limit * 7 / 8
	b.send("p", 1, used)
	eventually(t, func() bool { return b.knows("p", used) })
	for range 2 * limit { // a virtual MAC address keeps moving to this port, and moving away deletes nothing
		l.count(b.ports["p"], true)
	}
	require.False(t, b.locked("p"))
	require.Empty(t, l.full)
}

func TestPortOfAnotherBridgeHasNoLimit(t *testing.T) {
	b := newBridge(t, "p")
	l := &limiter{Config: Config{Bridge: "other", Log: slog.New(slog.DiscardHandler)}, kernel: b.kernel, full: map[int]*fullPort{}}

	require.NoError(t, l.overflow(b.ports["p"]))
	require.Empty(t, l.full)
	require.False(t, b.locked("p"))
}
