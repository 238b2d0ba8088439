package port_test

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

func TestReusedBatch(t *testing.T) {
	l := labtest.New(t)
	for name, open := range map[string]func(*testing.T, *lab.Host, int) overlay.Port{"outer": packet, "tap0": tap} {
		t.Run(name, func(t *testing.T) {
			h, err := l.Host(name)
			require.NoError(t, err)
			p := open(t, h, 1).(overlay.SegmentedPort)
			defer p.Close()
			conn, err := h.ListenPacket("udp4", ":0")
			require.NoError(t, err)
			defer conn.Close()

			to := net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.9.0.255:9"))
			for _, size := range []int{10, 1000, 1001, 20} {
				_, err := conn.WriteTo([]byte(strings.Repeat("x", size)), to)
				require.NoError(t, err)
			}

			// The first datagram shortens the buffer, and the third datagram exceeds its capacity.
			const headers = 42
			frames := []overlay.Frame{{Data: make([]byte, headers+1000)}}
			var sizes []int
			for !slices.Contains(sizes, 20) {
				_, err := p.ReadFrames(frames)
				require.NoError(t, err)
				if bytes.HasSuffix(frames[0].Data, []byte("xxxxxxxxxx")) {
					sizes = append(sizes, len(frames[0].Data)-headers)
				}
			}
			require.Equal(t, []int{10, 1000, 20}, sizes)
		})
	}
}
