package netstack_test

import (
	"bytes"
	"log"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// TestReusedBatch is not parallel, because it redirects the default logger.
func TestReusedBatch(t *testing.T) {
	var logged bytes.Buffer
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)

	p, err := netstack.Open(netstack.Config{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}})
	require.NoError(t, err)
	defer p.Close()
	conn, err := p.DialContext(t.Context(), "udp", "239.1.2.3:9")
	require.NoError(t, err)
	defer conn.Close()
	for _, size := range []int{1000, 1000, 0} {
		_, err := conn.Write(make([]byte, size))
		require.NoError(t, err)
	}

	// The stack's ARP announcement shortens the buffer to 42 bytes, which just hold the empty datagram.
	frames := []overlay.Frame{{Data: make([]byte, 2000)}}
	for range 2 {
		_, err := p.ReadFrames(frames)
		require.NoError(t, err)
		require.Len(t, frames[0].Data, 42)
	}

	require.EqualValues(t, 2, p.Status().TooLong)
	require.Equal(t, 1, strings.Count(logged.String(), "\n"), logged.String())
	require.Contains(t, logged.String(), "before the next call port=netstack size=1042 len=42 cap=2000")
}
