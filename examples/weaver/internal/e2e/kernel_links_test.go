package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestKernelPasswordForgotten restarts a killed daemon without its password. The traffic of containers must not continue
// unencrypted.
func TestKernelPasswordForgotten(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	flags := []string{"--password=tell nobody", "--min-security=legacy"}
	ctx, c := newCluster(t, "", flags...)
	for _, h := range c.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	a, b := c.Hosts[0], c.Hosts[1]
	waitFor(t, func() bool { return carrier(ctx, a) == "fastdp2" && carrier(ctx, b) == "fastdp2" })
	seen := captureTunnels(t, a)
	s := labtest.NewStream(t, a.Container, b.Container, b.Address.Addr())
	s.GoOn()
	require.NoError(t, a.Kill())
	require.NoError(t, b.Kill()) // it would refuse a daemon without the password, which then ends
	s.GoOn()
	require.Zero(t, seen.clear.Load())
	require.NotZero(t, seen.esp.Load())
	flags[0], flags[1] = "--password=", "--min-security=none"
	require.NoError(t, a.Launch(ctx))
	waitFor(t, func() bool {
		r, err := a.Client.Report(ctx)
		return err == nil && r.Datapath != nil && r.Datapath.Running
	})
	before := seen.all.Load()
	require.NoError(t, a.Container.Do(func() error { return sendDatagrams(b.Address.Addr(), 20) }))
	waitFor(t, func() bool { return seen.all.Load() > before }) // the daemon tries to connect: the capture has caught up
	require.Zero(t, seen.clear.Load(), "packets in the clear")
	require.NoError(t, a.Do(func() error {
		policies, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
		require.Empty(t, policies)
		return err
	}))
}

// blackhole drops all packets from a host to another one.
func blackhole(t *testing.T, h *demo.Host, other netip.Addr) {
	t.Helper()
	require.NoError(t, h.Do(func() error {
		to := &net.IPNet{IP: other.AsSlice(), Mask: net.CIDRMask(other.BitLen(), other.BitLen())}
		return netlink.RouteAdd(&netlink.Route{Dst: to, Type: unix.RTN_BLACKHOLE})
	}))
}

// link returns the overlay between two hosts and whether it is encrypted, "" if there is none.
func link(ctx context.Context, h, to *demo.Host) string {
	r, err := h.Client.Report(ctx)
	if err != nil {
		return ""
	}
	for _, c := range r.Router.Connections {
		if c.Name == to.Peer && c.State == "established" {
			if c.Encrypted {
				return c.Link.Overlay + ", encrypted"
			}
			return c.Link.Overlay
		}
	}
	return ""
}

// sendDatagrams sends some datagrams to a closed port of a host.
func sendDatagrams(to netip.Addr, count int) error {
	conn, err := net.Dial("udp", netip.AddrPortFrom(to, 9).String())
	if err != nil {
		return err
	}
	defer conn.Close()
	for range count {
		if _, err := conn.Write([]byte("in the clear")); err != nil && !errors.Is(err, unix.ECONNREFUSED) {
			return err
		}
	}
	return nil
}

// tunnelCapture counts the packets that a host sends and receives.
type tunnelCapture struct{ clear, esp, all atomic.Uint64 }

// captureTunnels captures the packets of a host until the test ends.
func captureTunnels(t *testing.T, h *demo.Host) *tunnelCapture {
	c := &tunnelCapture{}
	var fd int
	require.NoError(t, h.Do(func() (err error) {
		const all = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8 // in network byte order
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, all)
		if err != nil {
			return err
		}
		return unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000})
	}))
	var wg sync.WaitGroup
	ended := make(chan struct{})
	wg.Go(func() { c.run(fd, ended) })
	t.Cleanup(func() {
		close(ended)
		wg.Wait()
		_ = unix.Close(fd)
	})
	return c
}

func (c *tunnelCapture) run(fd int, ended <-chan struct{}) {
	b := make([]byte, 65536)
	for {
		n, err := unix.Read(fd, b)
		switch {
		case err == nil:
			c.see(b[:n])
		case err != unix.EAGAIN && err != unix.EINTR:
			return
		}
		select {
		case <-ended:
			return
		default:
		}
	}
}

// see counts an IPv4 packet.
func (c *tunnelCapture) see(b []byte) {
	c.all.Add(1)
	if len(b) < 20 || b[0]>>4 != 4 {
		return
	}
	switch header := int(b[0]&15) * 4; {
	case b[9] == unix.IPPROTO_ESP:
		c.esp.Add(1)
	case b[9] == unix.IPPROTO_UDP && len(b) >= header+4 && binary.BigEndian.Uint16(b[header+2:]) == 6784:
		c.clear.Add(1)
	}
}
