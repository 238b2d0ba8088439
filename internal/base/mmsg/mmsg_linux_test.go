package mmsg

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestSendAndReceive(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	require.NoError(t, err)
	defer func() { _, _ = unix.Close(fds[0]), unix.Close(fds[1]) }()
	out, in := make([]Header, 3), make([]Header, 5)
	buffers := make([][8]byte, len(in))
	iovecs := make([]unix.Iovec, len(out)+len(in))
	for i := range out {
		data := []byte("messages")[:i+1]
		iovecs[i].Base = &data[0]
		iovecs[i].SetLen(len(data))
		out[i].Msg.Iov = &iovecs[i]
		out[i].Msg.SetIovlen(1)
	}
	for i := range in {
		iov := &iovecs[len(out)+i]
		iov.Base = &buffers[i][0]
		iov.SetLen(len(buffers[i]))
		in[i].Msg.Iov = iov
		in[i].Msg.SetIovlen(1)
	}
	n, errno := Receive(uintptr(fds[1]), in)
	require.Zero(t, n)
	require.Equal(t, unix.EAGAIN, errno)
	n, errno = SendRaw(uintptr(fds[0]), out)
	require.Zero(t, errno)
	require.Equal(t, len(out), n)
	n, errno = Receive(uintptr(fds[1]), in)
	require.Zero(t, errno)
	require.Equal(t, len(out), n)
	for i := range out {
		require.EqualValues(t, i+1, in[i].Len)
		require.Equal(t, "messages"[:i+1], string(buffers[i][:i+1]))
	}
}
