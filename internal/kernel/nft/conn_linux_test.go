package nft

import (
	"os"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestInterruptIfIdle checks that only a read without a response fails, however late the other reads are.
func TestInterruptIfIdle(t *testing.T) {
	const interval = time.Millisecond
	socket, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	require.NoError(t, err)
	defer socket.Close()
	receive := func() error {
		_, err := socket.Receive()
		return err
	}

	_, err = socket.Send(netlink.Message{Header: netlink.Header{Type: netlink.Noop, Flags: netlink.Request | netlink.Acknowledge}})
	require.NoError(t, err)
	require.NoError(t, interruptIfIdle(socket, interval, func() error {
		time.Sleep(5 * maxIdleChecks * interval) // a stall; synctest cannot be used with a real socket
		return receive()
	}))

	require.ErrorIs(t, interruptIfIdle(socket, interval, receive), os.ErrDeadlineExceeded)

	// The library keeps reading after an error for as long as it can poll the socket.
	raw, err := socket.SyscallConn()
	if err == nil {
		err = raw.Control(func(uintptr) {})
	}
	require.Error(t, err, "the socket is closed")
}
