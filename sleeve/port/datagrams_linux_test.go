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
