package netstack

import (
	"bytes"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

// TestSynctest echoes data over a lossy cable and over loopback. Retransmissions and the idle hour need
// the bubble's clock to advance.
func TestSynctest(t *testing.T) {
	require.False(t, inBubble())
	synctest.Test(t, func(t *testing.T) {
		var frames atomic.Int32
		a, b := cable(t, func(*overlay.Frame) bool { return frames.Add(1)%23 != 0 })
		l, err := b.Listen("tcp", ":7")
		require.NoError(t, err)
		defer l.Close()
		for _, from := range []*Port{a, b} {
			c, err := from.DialContext(t.Context(), "tcp", "10.1.0.2:7")
			require.NoError(t, err)
			defer c.Close()
			server, err := l.Accept()
			require.NoError(t, err)
			defer server.Close()
			go func() { _, _ = io.Copy(server, server) }()
			time.Sleep(time.Hour)

			sent := bytes.Repeat([]byte("0123456789"), 200_000)
			go func() { _, _ = c.Write(sent) }()
			got := make([]byte, len(sent))
			_, err = io.ReadFull(c, got)
			require.NoError(t, err)
			require.True(t, bytes.Equal(sent, got))
		}
	})
}
