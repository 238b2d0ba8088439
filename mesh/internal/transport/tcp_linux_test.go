package transport

import (
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestUnanswered: the system reports a host that acknowledges nothing, but not a program that reads nothing.
func TestUnanswered(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = l.Close() }()
	connect := func() (near, far *net.TCPConn) {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		accepted, err := l.Accept()
		require.NoError(t, err)
		t.Cleanup(func() { _ = accepted.Close() })
		return c.(*net.TCPConn), accepted.(*net.TCPConn)
	}
	busy, _ := connect()
	require.NoError(t, busy.SetWriteDeadline(time.Now().Add(50*time.Millisecond)))
	_, err = busy.Write(make([]byte, 16<<20)) // more than both ends can hold
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)

	near, far := connect()
	raw, err := far.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { // the system drops segments with a lower TTL before it acknowledges them
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MINTTL, 255)
	}))
	require.NoError(t, err)
	require.False(t, Unanswered(near))
	_, err = near.Write([]byte("x"))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return Unanswered(near) }, time.Minute, 2*time.Millisecond, "it is sent again and again")
	require.False(t, Unanswered(busy))
}

// TestUnansweredWithoutAddress: a connection whose local address this host has lost is not answered either. With IPv4 the system cannot even send
// its data.
func TestUnansweredWithoutAddress(t *testing.T) {
	for _, c := range [][3]string{{"10.0.0.1/24", "10.0.0.2/24", "10.0.0.7/24"}, {"fd00::1/64", "fd00::2/64", "fd00::7/64"}} {
		l := labtest.New(t)
		a, err := l.Host("a")
		require.NoError(t, err)
		b, err := l.Host("b")
		require.NoError(t, err)
		one, two := netip.MustParsePrefix(c[0]), netip.MustParsePrefix(c[1])
		link, err := l.Link(a, b, lab.LinkConfig{A: one, B: two})
		require.NoError(t, err)
		ln, err := b.Listen("tcp", netip.AddrPortFrom(two.Addr(), 6783).String())
		require.NoError(t, err)
		defer ln.Close()
		conn, err := a.DialContext(t.Context(), "tcp", ln.Addr().String())
		require.NoError(t, err)
		defer conn.Close()
		require.NoError(t, a.Do(func() error {
			dev, err := netlink.LinkByName(link.Device(a))
			require.NoError(t, err)
			old, err := netlink.ParseAddr(c[0])
			require.NoError(t, err)
			next, err := netlink.ParseAddr(c[2])
			require.NoError(t, err)
			require.NoError(t, netlink.AddrDel(dev, old))
			return netlink.AddrAdd(dev, next)
		}))
		_, err = conn.Write([]byte("x"))
		require.NoError(t, err)
		require.Eventually(t, func() bool { return Unanswered(conn) }, 10*time.Second, 100*time.Millisecond, c[0])
	}
}

// TestAcknowledged distinguishes a process that does not read from a host that does not respond.
func TestAcknowledged(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	c, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Write([]byte("x"))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return acknowledged(c) }, time.Minute, time.Millisecond)
	go func() { _, _ = c.Write(make([]byte, 64<<20)) }() // more than both ends can hold; Close ends it
	require.Eventually(t, func() bool { return !acknowledged(c) }, time.Minute, time.Millisecond)
}
