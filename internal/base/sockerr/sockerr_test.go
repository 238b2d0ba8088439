package sockerr

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFromWindows(t *testing.T) {
	require.NoError(t, fromWindows(nil))
	reset := &net.OpError{Op: "read", Err: os.NewSyscallError("wsarecv", syscall.Errno(10054))}
	err := fromWindows(errors.Join(syscall.Errno(10061), reset))
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	require.ErrorIs(t, err, syscall.ECONNRESET)
	require.ErrorIs(t, err, reset)
	require.NotErrorIs(t, err, syscall.ETIMEDOUT)
	require.EqualError(t, fromWindows(reset), reset.Error())
}

// TestRealSockets checks the errors of the system that runs the test.
func TestRealSockets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	_, err = net.Listen("tcp", l.Addr().String())
	require.ErrorIs(t, Portable(err), syscall.EADDRINUSE)

	client, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	server, err := l.Accept()
	require.NoError(t, err)
	require.NoError(t, server.(*net.TCPConn).SetLinger(0))
	require.NoError(t, server.Close())
	_, err = client.Read(make([]byte, 1))
	require.ErrorIs(t, Portable(err), syscall.ECONNRESET)
}
