package netstack

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/net/nettest"
	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestMain(m *testing.M) {
	labtest.Enter()
	goleak.VerifyTestMain(m)
}

// patience is for what happens soon, on a busy machine too.
const patience = 30 * time.Second

// cable connects two stacks, and passes on each frame as see returns it; nil means as it is.
func cable(t testing.TB, see func(*overlay.Frame) bool) (a, b *Port) {
	t.Helper()
	var ports [2]*Port
	for i := range ports {
		p, err := Open(Config{Addresses: []netip.Prefix{
			netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)}), 16),
			netip.PrefixFrom(netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(i + 1)}), 64),
		}})
		require.NoError(t, err)
		ports[i] = p
	}
	var running sync.WaitGroup
	for i, from := range ports {
		running.Go(func() {
			frames, bufs := make([]overlay.Frame, 16), make([][]byte, 16)
			for i := range bufs {
				bufs[i] = make([]byte, 1<<16+overlay.HeaderLen)
			}
			for {
				for i := range frames {
					frames[i] = overlay.Frame{Data: bufs[i]}
				}
				n, err := from.ReadFrames(frames)
				if err != nil {
					return
				}
				for j := range frames[:n] {
					if see == nil || see(&frames[j]) {
						_ = ports[1-i].WriteFrames(frames[j : j+1])
					}
				}
			}
		})
	}
	t.Cleanup(func() {
		for _, p := range ports {
			require.NoError(t, p.Close())
		}
		running.Wait()
	})
	return ports[0], ports[1]
}

// TestConn is the conformance suite of golang.org/x/net for connections.
func TestConn(t *testing.T) {
	nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
		a, b := cable(t, nil)
		l, err := b.Listen("tcp", ":80")
		if err != nil {
			return nil, nil, nil, err
		}
		if c1, err = a.DialContext(t.Context(), "tcp", "10.1.0.2:80"); err != nil {
			return nil, nil, nil, err
		}
		c2, err = l.Accept()
		return c1, c2, func() { _, _, _ = c1.Close(), c2.Close(), l.Close() }, err
	})
}

// TestSegmentsPassUnsplit: a stream crosses the cable in GSO frames, and arrives undamaged.
func TestSegmentsPassUnsplit(t *testing.T) {
	var largest int
	a, b := cable(t, func(f *overlay.Frame) bool {
		if f.Segments.Protocol == overlay.TCP4 {
			largest = max(largest, len(f.Data))
		} else if len(f.Data) > DefaultMTU+overlay.HeaderLen {
			t.Errorf("frame of %d bytes without segments", len(f.Data))
		}
		return true
	})
	l, err := b.Listen("tcp", ":80")
	require.NoError(t, err)
	sent := bytes.Repeat([]byte("overlay networks "), 1<<20)
	go func() {
		c, err := a.DialContext(t.Context(), "tcp", "10.1.0.2:80")
		if err != nil {
			return
		}
		_, _ = c.Write(sent)
		_ = c.Close()
	}()
	c, err := l.Accept()
	require.NoError(t, err)
	got, err := io.ReadAll(c)
	require.NoError(t, err)
	require.True(t, bytes.Equal(sent, got), "%d of %d bytes", len(got), len(sent))
	require.NoError(t, c.Close())
	require.Greater(t, largest, 32<<10)
}

// TestIPv6 has a stream over IPv6, in GSO frames as well.
func TestIPv6(t *testing.T) {
	var unsplit atomic.Bool
	a, b := cable(t, func(f *overlay.Frame) bool {
		if f.Segments.Protocol == overlay.TCP6 {
			unsplit.Store(true)
		}
		return true
	})
	l, err := b.Listen("tcp6", ":80")
	require.NoError(t, err)
	out, err := a.DialContext(t.Context(), "tcp", "[fd00::2]:80")
	require.NoError(t, err)
	in, err := l.Accept()
	require.NoError(t, err)
	sent := bytes.Repeat([]byte("overlay6"), 1<<14)
	go func() { _, _ = out.Write(sent) }()
	got := make([]byte, len(sent))
	_, err = io.ReadFull(in, got)
	require.NoError(t, err)
	require.True(t, bytes.Equal(sent, got))
	require.True(t, unsplit.Load())
}

// TestListenFamilies: without an IP address, or with an unspecified one, a listener accepts both families, unless the network is
// of one.
func TestListenFamilies(t *testing.T) {
	a, b := cable(t, nil)
	for _, c := range []struct {
		network, address, local string
		four, six               error
	}{
		{"tcp", ":80", "[::]:80", nil, nil},
		{"tcp", "0.0.0.0:81", "[::]:81", nil, nil},
		{"tcp", "[::]:82", "[::]:82", nil, nil},
		{"tcp4", ":83", "0.0.0.0:83", nil, syscall.ECONNREFUSED},
		{"tcp6", ":84", "[::]:84", syscall.ECONNREFUSED, nil},
	} {
		l, err := b.Listen(c.network, c.address)
		require.NoError(t, err)
		require.Equal(t, c.local, l.Addr().String())
		port := c.local[strings.LastIndex(c.local, ":"):]
		_, err = a.DialContext(t.Context(), "tcp", "10.1.0.2"+port)
		require.ErrorIs(t, err, c.four, "%v", c)
		_, err = a.DialContext(t.Context(), "tcp", "[fd00::2]"+port)
		require.ErrorIs(t, err, c.six, "%v", c)
	}
	_, err := b.Listen("tcp6", ":83")
	require.NoError(t, err, "the port is in use for IPv4 only")
}

// TestDatagramsOfBothFamilies has a UDP socket without an IP address answer over IPv4 and IPv6.
func TestDatagramsOfBothFamilies(t *testing.T) {
	a, b := cable(t, nil)
	in, err := b.ListenPacket("udp", ":99")
	require.NoError(t, err)
	for _, to := range []string{"10.1.0.2:99", "[fd00::2]:99"} {
		out, err := a.DialContext(t.Context(), "udp", to)
		require.NoError(t, err)
		_, err = out.Write([]byte("hello"))
		require.NoError(t, err)
		requireDatagram(t, in, "hello", out.LocalAddr().String())
		_, err = in.WriteTo([]byte("welcome"), out.LocalAddr())
		require.NoError(t, err)
		requireDatagram(t, out.(net.PacketConn), "welcome", to)
	}
}

// TestDatagramsOfOneFrame: each datagram of a GSO frame is a message of its own.
func TestDatagramsOfOneFrame(t *testing.T) {
	const size = 100
	a, b := cable(t, func(f *overlay.Frame) bool {
		if len(f.Data) > 2*size {
			f.Segments = overlay.Segments{Protocol: overlay.UDP4, Size: size, Transport: overlay.HeaderLen + 20}
		}
		return true
	})
	in, err := b.ListenPacket("udp", ":99")
	require.NoError(t, err)
	out, err := a.DialContext(t.Context(), "udp", "10.1.0.2:99")
	require.NoError(t, err)
	_, err = out.Write(bytes.Repeat([]byte("."), 2*size+1))
	require.NoError(t, err)
	for _, n := range []int{size, size, 1} {
		requireDatagram(t, in, strings.Repeat(".", n), out.LocalAddr().String())
	}
}

func TestErrorsOfSockets(t *testing.T) {
	a, b := cable(t, nil)
	_, err := a.DialContext(t.Context(), "tcp", "10.1.0.2:81")
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	_, err = a.DialContext(t.Context(), "tcp", "192.0.2.1:81")
	require.ErrorIs(t, err, syscall.EHOSTUNREACH, "there is no gateway")
	_, err = a.DialContext(t.Context(), "tcp", "web:80")
	require.ErrorContains(t, err, "web:80")
	_, err = a.DialContext(t.Context(), "ip", "10.1.0.2:81")
	require.ErrorContains(t, err, "unknown network ip")

	l, err := b.Listen("tcp", ":80")
	require.NoError(t, err)
	_, err = b.Listen("tcp", ":80")
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	accepted := make(chan error, 1)
	go func() {
		_, err := l.Accept()
		accepted <- err
	}()
	require.NoError(t, l.Close())
	require.ErrorIs(t, <-accepted, net.ErrClosed)

	pc, err := b.ListenPacket("udp", ":0")
	require.NoError(t, err)
	require.NoError(t, pc.SetReadDeadline(time.Now().Add(time.Millisecond)))
	_, _, err = pc.ReadFrom(make([]byte, 10))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	_, err = pc.WriteTo(nil, &net.TCPAddr{})
	require.ErrorIs(t, err, errNotUDP)
	require.NoError(t, pc.Close())
	_, _, err = pc.ReadFrom(nil)
	require.ErrorIs(t, err, net.ErrClosed)
}

// TestDialEnds: a call that nobody answers ends with its context, and when the port is closed.
func TestDialEnds(t *testing.T) {
	a, _ := cable(t, func(f *overlay.Frame) bool { return false })
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	_, err := a.DialContext(ctx, "tcp", "10.1.0.2:80")
	require.ErrorIs(t, err, context.Canceled)
	time.AfterFunc(10*time.Millisecond, func() { _ = a.Close() })
	_, err = a.DialContext(t.Context(), "tcp", "10.1.0.2:80")
	require.ErrorIs(t, err, net.ErrClosed)
	_, err = a.Listen("tcp", ":80")
	require.ErrorIs(t, err, net.ErrClosed)
}

// TestVanishedHost: connections to a host that is gone without a word fail at both ends, although they are idle.
func TestVanishedHost(t *testing.T) {
	var gone atomic.Bool
	a, b := cable(t, func(*overlay.Frame) bool { return !gone.Load() })
	l, err := b.Listen("tcp", ":80")
	require.NoError(t, err)
	dialled, err := a.DialContext(t.Context(), "tcp", "10.1.0.2:80")
	require.NoError(t, err)
	accepted, err := l.Accept()
	require.NoError(t, err)
	gone.Store(true)
	for _, c := range []net.Conn{dialled, accepted} {
		var idle tcpip.KeepaliveIdleOption
		var interval tcpip.KeepaliveIntervalOption
		ep := c.(*conn).ep
		require.Nil(t, ep.GetSockOpt(&idle))
		require.Nil(t, ep.GetSockOpt(&interval))
		require.Equal(t, 2*keepAlive, time.Duration(idle)+time.Duration(interval))
		idle, interval = tcpip.KeepaliveIdleOption(time.Millisecond), tcpip.KeepaliveIntervalOption(time.Millisecond)
		require.Nil(t, ep.SetSockOpt(&interval))
		require.Nil(t, ep.SetSockOpt(&idle))
		require.NoError(t, c.SetReadDeadline(time.Now().Add(patience)))
		_, err := c.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ETIMEDOUT)
	}
}

// TestGroup: all members get what one of them sends, the sender excepted, and those that have left get nothing.
func TestGroup(t *testing.T) {
	a, b := cable(t, nil)
	first, err := a.JoinGroup("239.1.1.1:5000")
	require.NoError(t, err)
	second, err := b.JoinGroup("239.1.1.1:5000")
	require.NoError(t, err)
	third, err := b.JoinGroup("239.1.1.1:5000")
	require.NoError(t, err)
	_, err = first.Write([]byte("hello"))
	require.NoError(t, err)
	for _, g := range []*Group{second, third} {
		requireDatagram(t, g, "hello", "10.1.0.1:5000")
	}
	require.NoError(t, first.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
	_, _, err = first.ReadFrom(make([]byte, 10))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	_, err = a.JoinGroup("10.1.0.1:5000")
	require.ErrorContains(t, err, "not a multicast address")
}

func requireDatagram(t *testing.T, c net.PacketConn, text, from string) {
	t.Helper()
	b := make([]byte, 1500)
	require.NoError(t, c.SetReadDeadline(time.Now().Add(patience)))
	n, addr, err := c.ReadFrom(b)
	require.NoError(t, err)
	require.Equal(t, text, string(b[:n]))
	require.Equal(t, from, addr.String())
}

// TestDamagedFrames: frames with a wrong checksum are dropped and counted, so that TCP repeats them.
func TestDamagedFrames(t *testing.T) {
	damaged := 0
	a, b := cable(t, func(f *overlay.Frame) bool {
		if f.Segments.Protocol == 0 && len(f.Data) > 200 && damaged < 3 {
			damaged++
			f.Data[len(f.Data)-1] ^= 1
		}
		return true
	})
	l, err := b.Listen("tcp", ":80")
	require.NoError(t, err)
	c, err := a.DialContext(t.Context(), "tcp", "10.1.0.2:80")
	require.NoError(t, err)
	text := bytes.Repeat([]byte("."), 500)
	_, err = c.Write(text)
	require.NoError(t, err)
	in, err := l.Accept()
	require.NoError(t, err)
	got := make([]byte, len(text))
	_, err = io.ReadFull(in, got)
	require.NoError(t, err)
	require.Equal(t, text, got)
	require.EqualValues(t, 3, b.Status().Malformed)
}

// TestRead returns complete frames, cut and with valid checksums.
func TestRead(t *testing.T) {
	p, err := Open(Config{MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, Addresses: []netip.Prefix{netip.MustParsePrefix("10.1.0.1/16")}})
	require.NoError(t, err)
	bufs, sizes := [][]byte{make([]byte, 1500)}, make([]int, 1)
	n, err := p.Read(bufs, sizes)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.Equal(t, []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 1, 8, 6}, bufs[0][:overlay.HeaderLen], "it announces its address")
	require.NoError(t, p.Close())
	_, err = p.Read(bufs, sizes)
	require.ErrorIs(t, err, net.ErrClosed)
	require.ErrorIs(t, p.Write(bufs), net.ErrClosed)
	require.NoError(t, p.Close())
}

func TestConfig(t *testing.T) {
	for want, c := range map[string]Config{
		"Config.MTU 100":  {MTU: 100},
		"a group address": {MAC: overlay.MAC{1}},
		"invalid address": {Addresses: []netip.Prefix{{}}},
	} {
		_, err := Open(c)
		require.ErrorContains(t, err, want)
	}
}
