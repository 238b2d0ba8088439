package flowlog_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const patience = 2 * time.Minute

// plug connects a new container to the bridge br0.
func plug(t *testing.T, h *lab.Host, name string, addrs ...string) *lab.Namespace {
	c, err := h.Container(name)
	require.NoError(t, err)
	ns, err := os.Open(c.Path())
	require.NoError(t, err)
	defer ns.Close()
	require.NoError(t, h.Do(func() error {
		bridge, err := netlink.LinkByName("br0")
		if err != nil {
			return err
		}
		port := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name, MasterIndex: bridge.Attrs().Index}, PeerName: "eth0", PeerNamespace: netlink.NsFd(ns.Fd())}
		return errors.Join(netlink.LinkAdd(port), netlink.LinkSetUp(port), netlink.LinkSetUp(bridge))
	}))
	require.NoError(t, c.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		for _, text := range addrs {
			addr, _ := netlink.ParseAddr(text)
			addr.Flags = unix.IFA_F_NODAD
			err = errors.Join(err, netlink.AddrAdd(link, addr))
		}
		return errors.Join(err, netlink.LinkSetUp(link))
	}))
	return c
}

// settings returns the accounting sysctl and the number of nftables tables.
func settings(t *testing.T, h *lab.Host) (accounting string, tables int) {
	require.NoError(t, h.Do(func() error {
		value, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_acct")
		list, listErr := new(nftables.Conn).ListTables()
		accounting, tables = string(value), len(list)
		return errors.Join(err, listErr)
	}))
	return accounting, tables
}

func TestRecorder(t *testing.T) {
	if !labtest.RequireKernel(t, lab.NFTables, lab.BridgeNetfilter) {
		return
	}
	h, err := labtest.New(t).Host("h")
	require.NoError(t, err)
	require.NoError(t, h.Do(func() error {
		return errors.Join(
			netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}),
			os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-ip6tables", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_acct", []byte("0"), 0))
	}))
	client, server := plug(t, h, "a", "10.0.0.1/24", "fd00::1/64"), plug(t, h, "b", "10.0.0.2/24", "fd00::2/64")

	var mu sync.Mutex
	latest := map[string]flowlog.Update{} // by source address and port
	recorder, err := flowlog.New(flowlog.Config{Bridge: "br0", Interval: 50 * time.Millisecond, Report: func(u flowlog.Update) {
		mu.Lock()
		defer mu.Unlock()
		latest[netip.AddrPortFrom(u.Source.Addr, u.Source.Port).String()] = u
	}})
	require.NoError(t, err)
	await := func(conn net.Conn, done func(flowlog.Update) bool) (u flowlog.Update) {
		t.Helper()
		require.Eventually(t, func() bool {
			mu.Lock()
			defer mu.Unlock()
			u = latest[conn.LocalAddr().String()]
			return u.ID != 0 && done(u)
		}, patience, 10*time.Millisecond)
		return u
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- h.Do(func() error { return recorder.Run(ctx) }) }()
	require.Eventually(t, func() bool { return recorder.Status().Recording }, patience, 10*time.Millisecond)

	for address, ipHeader := range map[string]uint64{"10.0.0.2:80": 20, "[fd00::2]:80": 40} {
		l, err := server.Listen("tcp", address)
		require.NoError(t, err)
		conn, err := client.DialContext(ctx, "tcp", address)
		require.NoError(t, err)
		accepted, err := l.Accept()
		require.NoError(t, errors.Join(err, l.Close()))
		open := await(conn, func(u flowlog.Update) bool { return u.Replied })
		require.True(t, open.Open)
		_, err = conn.Write(make([]byte, 1000))
		require.NoError(t, errors.Join(err, conn.Close()))
		_, err = io.ReadAll(accepted)
		require.NoError(t, errors.Join(err, accepted.Close()))
		u := await(conn, func(u flowlog.Update) bool { return !u.Open })
		require.Equal(t, open.ID, u.ID)
		require.Equal(t, address, netip.AddrPortFrom(u.Destination.Addr, u.Destination.Port).String())
		require.GreaterOrEqual(t, u.Sent.Bytes, 1000+u.Sent.Packets*(ipHeader+20))
		require.Less(t, u.Received.Bytes, u.Received.Packets*(ipHeader+60))

		socket, err := server.ListenPacket("udp", address)
		require.NoError(t, err)
		conn, err = client.DialContext(ctx, "udp", address)
		require.NoError(t, err)
		for range 3 {
			_, err = conn.Write(make([]byte, 100))
			require.NoError(t, err)
		}
		u = await(conn, func(u flowlog.Update) bool { return u.Sent.Packets == 3 })
		require.Equal(t, 3*(ipHeader+8+100), u.Sent.Bytes)
		require.False(t, u.Replied)
		require.NoError(t, h.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
		await(conn, func(u flowlog.Update) bool { return !u.Open })
		require.NoError(t, errors.Join(conn.Close(), socket.Close()))
	}

	// The kernel destroys the entry of a refused connection at once, so only its event reveals it.
	_, err = client.DialContext(ctx, "tcp", "10.0.0.2:81")
	require.ErrorIs(t, err, unix.ECONNREFUSED)
	require.Eventually(t, func() bool {
		mu.Lock()
		defer mu.Unlock()
		for _, u := range latest {
			if u.Destination.Port == 81 {
				return !u.Open && !u.Replied
			}
		}
		return false
	}, patience, 10*time.Millisecond)

	cancel()
	require.NoError(t, <-stopped)
	accounting, tables := settings(t, h)
	require.Equal(t, "0\n", accounting)
	require.Zero(t, tables)
}

// repairLog counts the messages about repairs.
type repairLog struct{ n atomic.Int32 }

func (l *repairLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("host state repaired")) {
		l.n.Add(1)
	}
	return len(line), nil
}

// TestTableIsRepaired damages the table in several ways. Each time it must be restored and reported before the
// next poll, including the chains that say which sysctls to revert.
func TestTableIsRepaired(t *testing.T) {
	if !labtest.RequireKernel(t, lab.NFTables, lab.BridgeNetfilter) {
		return
	}
	h, err := labtest.New(t).Host("h")
	require.NoError(t, err)
	require.NoError(t, h.Do(func() error {
		return errors.Join(
			netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}),
			os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_acct", []byte("0"), 0))
	}))
	var repairs repairLog
	recorder, err := flowlog.New(flowlog.Config{Bridge: "br0", Report: func(flowlog.Update) {}, Log: slog.New(slog.NewTextHandler(&repairs, nil))})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- h.Do(func() error { return recorder.Run(ctx) }) }()
	require.Eventually(t, func() bool { return recorder.Status().Recording }, patience, 10*time.Millisecond)

	want := nfttest.List(t, h.Namespace)
	require.Contains(t, want, "nf_conntrack_acct")
	const table = "inet overweave-flows-br0"
	for i, damage := range []string{"delete table " + table, "flush table " + table, "insert rule " + table + " track accept", "delete chain " + table + " nf_conntrack_acct"} {
		nfttest.Run(t, h.Namespace, damage)
		require.Eventually(t, func() bool { return int(repairs.n.Load()) == i+1 }, repair.Interval/2, time.Millisecond, damage)
		require.Equal(t, want, nfttest.List(t, h.Namespace), damage)
	}
	cancel()
	require.NoError(t, <-stopped)
	accounting, tables := settings(t, h)
	require.Equal(t, "0\n", accounting)
	require.Zero(t, tables)
}
