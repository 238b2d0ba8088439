package port_test

import (
	"encoding/binary"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port"
)

var remoteMAC = overlay.MAC{2, 0, 0, 0, 0, 2}

// A queuedFrame is a frame for remoteMAC, and the queue from which it was read.
type queuedFrame struct {
	queue int
	data  []byte
}

// readQueues reads all queues of a TAP device until the test ends, and then closes the device.
func readQueues(t *testing.T, p *port.TAP) (next func() queuedFrame) {
	frames := make(chan queuedFrame, 100)
	var readers sync.WaitGroup
	for queue := range p.Queues() {
		readers.Go(func() {
			for {
				batch, err := p.BorrowFrames(p, queue)
				if err != nil {
					return
				}
				for _, f := range batch {
					if overlay.MAC(f.Data[:6]) == remoteMAC {
						frames <- queuedFrame{queue, slices.Clone(f.Data)}
					}
				}
			}
		})
	}
	t.Cleanup(func() {
		_ = p.Close()
		readers.Wait()
	})
	return func() queuedFrame {
		select {
		case f := <-frames:
			return f
		case <-time.After(time.Minute):
			require.FailNow(t, "a frame was lost")
			return queuedFrame{}
		}
	}
}

// reply turns a UDP datagram around, which leaves its checksums valid.
func reply(frame []byte) []byte {
	swap := func(at, n int) {
		copy(frame[at:], slices.Concat(frame[at+n:at+2*n], frame[at:at+n]))
	}
	swap(0, 6)
	if binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_IP {
		swap(26, 4)
		swap(34, 2)
	} else {
		swap(22, 16)
		swap(54, 2)
	}
	return frame
}

// TestFlowKeepsItsQueue: neither a reply nor fragmentation moves a flow to another queue, and the
// flows between two addresses use all queues.
func TestFlowKeepsItsQueue(t *testing.T) {
	const flows, fragments = 64, 3
	for _, remote := range []netip.Addr{netip.MustParseAddr("10.9.0.2"), netip.MustParseAddr("fd09::2")} {
		t.Run(remote.String(), func(t *testing.T) {
			h, err := labtest.New(t).Host("a")
			require.NoError(t, err)
			p := queues(t, h, 1).(*port.TAP)
			next := readQueues(t, p)
			require.NoError(t, h.Do(func() error {
				link, err := net.InterfaceByName("tap0")
				if err != nil {
					return err
				}
				return netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Index, IP: remote.AsSlice(), HardwareAddr: remoteMAC[:], State: netlink.NUD_PERMANENT})
			}))
			conn, err := h.ListenPacket("udp", ":5000")
			require.NoError(t, err)
			defer conn.Close()

			used := map[int]bool{}
			for flow := range uint16(flows) {
				send := func(size int) {
					_, err := conn.WriteTo(make([]byte, size), net.UDPAddrFromAddrPort(netip.AddrPortFrom(remote, 1000+2*flow)))
					require.NoError(t, err)
				}
				send(10)
				first := next()
				used[first.queue] = true

				require.NoError(t, p.Write([][]byte{reply(first.data)}))
				send(10)
				require.Equal(t, first.queue, next().queue, "after a reply")

				send((fragments - 1) * mtu)
				for range fragments {
					require.Equal(t, first.queue, next().queue, "a fragment")
				}
			}
			require.Len(t, used, p.Queues())
		})
	}
}

// TestOneQueueWithoutEBPF: a process that may not steer flows gets one queue, and is told why.
func TestOneQueueWithoutEBPF(t *testing.T) {
	labtest.RequireTAP(t)
	runtime.LockOSThread() // the thread, its namespace and its capabilities end with the test
	require.NoError(t, unix.Unshare(unix.CLONE_NEWNET))
	capabilities := [2]unix.CapUserData{{Effective: 1 << unix.CAP_NET_ADMIN, Permitted: 1 << unix.CAP_NET_ADMIN}}
	require.NoError(t, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &capabilities[0]))

	p, err := port.OpenTAP(port.TAPConfig{Name: "tap0", Queues: 8})
	require.NoError(t, err)
	defer p.Close()
	if p.Queues() == 8 {
		t.Skip("this kernel lets every process load the steering program")
	}
	require.Equal(t, 1, p.Queues())
	require.Contains(t, p.Status().Offloads["queues"], "several queues would reorder flows")
	require.NoError(t, p.Write([][]byte{make([]byte, 60)}))
}
