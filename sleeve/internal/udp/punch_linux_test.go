package udp

import (
	"encoding/binary"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// The socket is dual-stack, as in the daemon, and the TTL has to apply to IPv4 nevertheless.
func TestWriteTTL(t *testing.T) {
	s, err := Listen(netip.AddrPort{})
	require.NoError(t, err)
	defer func() { _ = s.Close() }()
	remote, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer func() { _ = remote.Close() }()
	raw, err := remote.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, control(raw, func(fd int) error { return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTTL, 1) }))

	require.NoError(t, s.WriteTTL(Message{Data: []byte("x"), Remote: remote.LocalAddr().(*net.UDPAddr).AddrPort()}, 2))
	require.NoError(t, remote.SetReadDeadline(time.Now().Add(time.Minute)))
	oob := make([]byte, 64)
	_, n, _, from, err := remote.ReadMsgUDPAddrPort(make([]byte, 8), oob)
	require.NoError(t, err)
	require.Equal(t, s.LocalAddr().Port(), from.Port())
	messages, err := unix.ParseSocketControlMessage(oob[:n])
	require.NoError(t, err)
	require.EqualValues(t, 2, binary.NativeEndian.Uint32(messages[0].Data))
}

func TestOpenSpare(t *testing.T) {
	s, err := Listen(netip.MustParseAddrPort("127.0.0.1:0"))
	require.NoError(t, err)
	defer func() { _ = s.Close() }()
	spare, err := s.OpenSpare()
	require.NoError(t, err)
	defer func() { _ = spare.Close() }()
	require.NotEqual(t, s.LocalAddr(), spare.LocalAddr())

	_, err = spare.WriteBatch([]Message{{Data: []byte("x"), Remote: spare.LocalAddr(), DontFragment: true}})
	require.NoError(t, err)
	msgs := []Message{{Data: make([]byte, 8)}}
	_, err = spare.ReadBatch(0, msgs)
	require.NoError(t, err)
	require.Equal(t, "x", string(msgs[0].Data))
}
