package netstack_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

func TestReusedBatch(t *testing.T) {
	p, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}})
	require.NoError(t, err)
	defer p.Close()
	conn, err := p.DialContext(t.Context(), "udp", "239.1.2.3:9")
	require.NoError(t, err)
	defer conn.Close()
	for _, size := range []int{1000, 1001, 0} {
		_, err := conn.Write(make([]byte, size))
		require.NoError(t, err)
	}

	// The stack's ARP announcement shortens the buffer to 42 bytes. The second datagram exceeds its capacity.
	frames := []overlay.Frame{{Data: make([]byte, 1042)}}
	for _, want := range []int{42, 1042, 42} {
		_, err := p.ReadFrames(frames)
		require.NoError(t, err)
		require.Len(t, frames[0].Data, want)
	}
	require.EqualValues(t, 1, p.Status().TooLong)
}
