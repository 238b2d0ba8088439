package port_test

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/port"
)

// capture returns a function that reads the next frame from the test's MAC address with a packet
// socket, as a sandbox does.
func capture(t *testing.T, h *lab.Host, device string) (next func() []byte) {
	var socket *os.File
	require.NoError(t, h.Do(func() error {
		link, err := net.InterfaceByName(device)
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		socket = os.NewFile(uintptr(fd), device)
		return unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: link.Index, Protocol: unix.ETH_P_ALL << 8})
	}))
	t.Cleanup(func() { _ = socket.Close() })
	require.NoError(t, socket.SetReadDeadline(time.Now().Add(time.Minute)))
	return func() []byte {
		for buf := make([]byte, 1<<16); ; {
			n, err := socket.Read(buf)
			require.NoError(t, err)
			if overlay.MAC(buf[6:12]) == (overlay.MAC{2, 0, 0, 0, 0, 1}) {
				return buf[:n]
			}
		}
	}
}

// TestDatagramsStaySeparate: a packet socket reads the original UDP datagrams, whether they were written
// as a large batch or as a GSO frame. A TCP GSO frame stays intact.
func TestDatagramsStaySeparate(t *testing.T) {
	const size = 100
	for device, open := range map[string]func(*testing.T, *lab.Host, int) overlay.Port{"tap0": tap, "inner": packet} {
		t.Run(device, func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			p := open(t, h, 1).(overlay.SegmentedPort)
			defer p.Close()
			next := capture(t, h, device)
			for _, protocol := range []overlay.Protocol{overlay.UDP4, overlay.UDP6} {
				joined := linktest.GSOFrame(t, protocol, 70*size+1, size) // more than one batch of segments
				want := linktest.Cut(t, joined)
				var separate []overlay.Frame
				for _, data := range want {
					separate = append(separate, overlay.Frame{Data: data})
				}
				require.NoError(t, p.WriteFrames(separate))
				for _, data := range want {
					require.Equal(t, data, next())
				}

				stream := linktest.GSOFrame(t, overlay.TCP4, 10*size, size)
				invalid := overlay.Frame{Data: joined.Data[:20], Segments: joined.Segments}
				require.NoError(t, p.WriteFrames([]overlay.Frame{separate[0], joined, invalid, stream}))
				require.Equal(t, want[0], next())
				for _, data := range want {
					require.Equal(t, data, next())
				}
				require.Len(t, next(), len(stream.Data))
			}
			require.EqualValues(t, 2, p.(interface{ Status() port.Status }).Status().Refused)

			frames := []overlay.Frame{linktest.GSOFrame(t, overlay.UDP4, 70*size, size)}
			allocs := testing.AllocsPerRun(20, func() { _ = p.WriteFrames(frames) })
			require.True(t, allocs == 0 || linktest.RaceDetector, "%v allocations", allocs)
		})
	}
}

// TestJoinDatagrams: datagrams reach the kernel as one frame only if their destination is accepted.
func TestJoinDatagrams(t *testing.T) {
	const count, size = 20, 100
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	p := tap(t, h, 1).(*port.TAP)
	defer p.Close()
	if p.Status().Offloads["UDP segmentation"] != "in use" {
		t.Skip("TAP devices take UDP GSO frames since Linux 6.2")
	}

	var accepted overlay.MAC
	p.JoinDatagrams(func(dst overlay.MAC) bool { return dst == accepted })
	next := capture(t, h, "tap0")

	// lengths writes frames, and returns the lengths of the frames that the kernel gets.
	lengths := func(frames ...overlay.Frame) (list []int) {
		end := linktest.GSOFrame(t, overlay.TCP4, 2, 1)
		require.NoError(t, p.WriteFrames(append(frames, end)))
		for n := len(next()); n != len(end.Data); n = len(next()) {
			list = append(list, n)
		}
		return list
	}

	for _, protocol := range []overlay.Protocol{overlay.UDP4, overlay.UDP6} {
		joined := linktest.GSOFrame(t, protocol, count*size, size)
		var separate []overlay.Frame
		for _, data := range linktest.Cut(t, joined) {
			separate = append(separate, overlay.Frame{Data: data})
		}

		accepted = overlay.MAC{}
		require.Len(t, lengths(separate...), count)
		require.Len(t, lengths(joined), count)

		accepted = overlay.MAC(joined.Data)
		require.Equal(t, []int{len(joined.Data)}, lengths(separate...))
		require.Equal(t, []int{len(joined.Data)}, lengths(joined))
		require.Len(t, lengths(linktest.GSOFrame(t, protocol, 65*size, size)), 65, "too many for some kernels")

		allocs := testing.AllocsPerRun(20, func() {
			_ = p.WriteFrames(separate)
		})
		require.True(t, allocs == 0 || linktest.RaceDetector, "%v allocations", allocs)
		lengths() // discards those frames
	}
	require.Zero(t, p.Status().Refused)
}
