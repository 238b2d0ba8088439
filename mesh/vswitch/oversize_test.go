package vswitch_test

import (
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/vswitch"
)

func TestOversizedFrames(t *testing.T) {
	const local, remote, unknown = "02:00:00:00:0a:01", "02:00:00:00:0b:01", "02:00:00:00:0c:01"
	frame := func(dst string, etherType uint16, header []byte, length int) []byte {
		start := binary.BigEndian.AppendUint16(slices.Clone(ethernet(dst, remote)[:12]), etherType)
		return slices.Concat(start, header, make([]byte, length-len(header)))
	}
	ipv4 := func(dst string, length int, flags byte) []byte {
		return frame(dst, 0x0800, []byte{0x45, 0, byte(length >> 8), byte(length), 0, 1, flags, 0, 64, 17, 0, 0, 10, 0, 0, 2, 10, 0, 0, 1}, length)
	}
	const dontFragment = 0x40
	ipv6 := frame(local, 0x86dd, []byte{0x60, 0, 0, 0, 0x07, 0xa8, 17, 64, 0xfd, 24: 0xfd, 39: 1}, 2000)
	synctest.Test(t, func(t *testing.T) {
		carrier, port := &stub{name: "x"}, overlaytest.NewPort("mem0")
		sw := newSwitch(t, port, carrier)
		run(t, sw)
		link(t, sw, peerB, "x")
		sw.Forwarder().SetRoutes(starRoutes())
		require.NoError(t, port.Inject(ethernet(remote, local)))
		synctest.Wait()
		// receive returns the lengths of the packets that go to the port, and of those that return to the sender.
		receive := func(data []byte) (lengths [2][]int) {
			carrier.links[0].take()
			carrier.links[0].Receive([]overlay.Frame{{Data: data, Src: peerB, Dst: peerA}})
			synctest.Wait()
			for range len(port.Written()) {
				if written := <-port.Written(); !isLoopProbe(written) {
					lengths[0] = append(lengths[0], len(written)-overlay.HeaderLen)
				}
			}
			for _, f := range carrier.links[0].take() {
				lengths[1] = append(lengths[1], len(f.Data)-overlay.HeaderLen)
			}
			return lengths
		}
		require.Equal(t, [2][]int{{1504}, nil}, receive(ipv4(local, 1504, dontFragment)), "Linux leaves room for a VLAN tag")
		require.Zero(t, sw.Status().Oversized)
		require.Equal(t, [2][]int{{1500, 520}, nil}, receive(ipv4(local, 2000, 0)))
		require.Equal(t, [2][]int{nil, {56}}, receive(ipv4(local, 2000, dontFragment)))
		require.Equal(t, [2][]int{{1500, 520}, nil}, receive(ipv4(unknown, 2000, dontFragment)), "a flooded packet gets no ICMP error")
		require.Equal(t, [2][]int{nil, {1280}}, receive(ipv6))
		require.Equal(t, [2][]int{{2000}, nil}, receive(frame(local, 0x88b6, nil, 2000)), "it is not IP")
		require.Equal(t, vswitch.OversizedPacket{From: peerB, Length: 2000, At: time.Now()}, sw.Status().Oversized)

		port.SetMTU(9000)
		require.Equal(t, [2][]int{{2000}, nil}, receive(ipv4(local, 2000, dontFragment)))
		time.Sleep(time.Hour)
		require.Zero(t, sw.Status().Oversized)
	})
}
