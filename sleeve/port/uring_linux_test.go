package port

import (
	"encoding/binary"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestBatchedWrites writes the same frames with io_uring and without, and expects the same result.
func TestBatchedWrites(t *testing.T) {
	labtest.RequireTAP(t)
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	const etherType, count, runt = 0x88b5, ringEntries + 10, 7
	var tap *TAP
	var socket int
	require.NoError(t, h.Do(func() (err error) {
		if tap, err = OpenTAP(TAPConfig{Name: "tap0"}); err != nil {
			return err
		}
		protocol := binary.NativeEndian.Uint16([]byte{etherType >> 8, etherType & 0xff})
		socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(protocol))
		return err
	}))
	defer tap.Close()
	defer unix.Close(socket)
	require.NoError(t, unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}))
	if state := tap.Status().Offloads[batchedWrites]; state != inUse {
		labtest.Unavailable(t, errors.New("io_uring is "+state))
	}

	frames := make([]overlay.Frame, count)
	for i := range frames {
		frames[i].Data = make([]byte, 60+i)
		binary.BigEndian.PutUint16(frames[i].Data[12:], etherType)
	}
	frames[runt].Data = frames[runt].Data[:3] // the kernel refuses it
	check := func() {
		before := tap.Status()
		require.NoError(t, tap.WriteFrames(frames))
		require.Equal(t, before.Refused+1, tap.Status().Refused)
		for i, buf := 0, make([]byte, 1500); i < count; i++ {
			if i == runt {
				continue
			}
			n, err := unix.Read(socket, buf)
			for err == unix.EINTR {
				n, err = unix.Read(socket, buf)
			}
			require.NoError(t, err)
			require.Equal(t, frames[i].Data, buf[:n])
		}
	}
	r := &tap.queues[0].ring
	for range 3 { // wraps around both queues
		check()
	}
	if !r.usable.Load() {
		labtest.Unavailable(t, errors.New("io_uring cannot write to TAP devices before Linux 6.4"))
	}
	require.EqualValues(t, 3*count, r.cqHead.Load())
	r.close()
	check()
	require.Contains(t, tap.Status().Offloads[batchedWrites], "not in use")
	require.NoError(t, tap.Close())
	require.ErrorIs(t, tap.WriteFrames(frames), net.ErrClosed)
}
