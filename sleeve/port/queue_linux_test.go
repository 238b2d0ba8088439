package port_test

import (
	"encoding/binary"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

// dialPort opens a UDP socket whose datagrams go to the port of a host, without ARP.
func dialPort(t *testing.T, h *lab.Host, device string) (conn net.Conn) {
	require.NoError(t, h.Do(func() error {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return err
		}
		neighbour := &netlink.Neigh{
			LinkIndex: link.Attrs().Index, IP: net.IP{10, 9, 0, 2}, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 2}, State: netlink.NUD_PERMANENT,
		}
		if err = netlink.NeighSet(neighbour); err == nil {
			conn, err = net.Dial("udp4", "10.9.0.2:9")
		}
		return err
	}))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestSmallFlowOvertakes: a datagram behind a backlog in the kernel is read long before the end of that backlog,
// which stays complete and in order.
func TestSmallFlowOvertakes(t *testing.T) {
	const backlog, long, short, headers = 150, 1200, 4, 42 // the backlog fits the socket buffer of a user without privileges
	for device, open := range map[string]func(*testing.T, *lab.Host, int) overlay.Port{"tap0": tap, "inner": packet} {
		t.Run(device, func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			p := open(t, h, 1).(overlay.SegmentedPort)
			defer p.Close()
			bulk, small := dialPort(t, h, device), dialPort(t, h, device)
			for i := range uint32(backlog) {
				_, err = bulk.Write(binary.BigEndian.AppendUint32(make([]byte, long-4), i))
				require.NoError(t, err)
			}
			_, err = small.Write(make([]byte, short))
			require.NoError(t, err)

			next, before := uint32(0), -1
			for frames := make([]overlay.Frame, 32); next < backlog || before < 0; {
				for i := range frames {
					frames[i].Data = make([]byte, 2000)
				}
				n, err := p.ReadFrames(frames)
				require.NoError(t, err)
				for _, f := range frames[:n] {
					switch len(f.Data) - headers {
					case short:
						before = int(next)
					case long:
						require.Equal(t, next, binary.BigEndian.Uint32(f.Data[len(f.Data)-4:]))
						next++
					}
				}
			}
			require.Less(t, before, backlog*2/3)
		})
	}
}

// TestReadDoesNotAllocate reads a backlog both by borrowing and by copying. A port that embeds the
// port cannot borrow, because that would bypass its own ReadFrames.
func TestReadDoesNotAllocate(t *testing.T) {
	const backlog = 100
	type lender interface {
		overlay.SegmentedPort
		BorrowFrames(overlay.Port, int) ([]overlay.Frame, error)
	}
	for device, open := range map[string]func(*testing.T, *lab.Host, int) overlay.Port{"tap0": tap, "inner": packet} {
		h, err := labtest.New(t).Host("a")
		require.NoError(t, err)
		p := open(t, h, 1).(lender)
		defer p.Close()
		_, err = p.BorrowFrames(struct{ lender }{p}, 0)
		require.ErrorIs(t, err, errors.ErrUnsupported)

		conn, payload := dialPort(t, h, device), make([]byte, 1000)
		buf, one := make([]byte, 2000), make([]overlay.Frame, 1)
		borrow := func() ([]overlay.Frame, error) { return p.BorrowFrames(p, 0) }
		copyOne := func() ([]overlay.Frame, error) {
			one[0].Data = buf
			n, err := p.ReadFrames(one)
			return one[:n], err
		}
		for _, read := range []func() ([]overlay.Frame, error){borrow, copyOne} {
			allocs := testing.AllocsPerRun(20, func() {
				for range backlog {
					_, _ = conn.Write(payload)
				}
				for n := 0; n < backlog; {
					frames, err := read()
					if err != nil {
						t.Fatal(err)
					}
					for _, f := range frames {
						n += len(f.Data) / len(payload) // skips the host's own frames, which are short
					}
				}
			})
			require.True(t, allocs == 0 || linktest.RaceDetector, "%s: %v allocations", device, allocs)
		}
	}
}
