package port_test

import (
	"bytes"
	"log"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestShortenedBuffer is not parallel, because it redirects the default logger.
func TestShortenedBuffer(t *testing.T) {
	l := labtest.New(t)
	for name, open := range map[string]func(*testing.T, *lab.Host, int) overlay.Port{"outer": packet, "tap0": tap} {
		t.Run(name, func(t *testing.T) {
			var logged bytes.Buffer
			log.SetOutput(&logged)
			defer log.SetOutput(os.Stderr)

			h, err := l.Host(name)
			require.NoError(t, err)
			p := open(t, h, 1).(overlay.SegmentedPort)
			defer p.Close()
			conn, err := h.ListenPacket("udp4", ":0")
			require.NoError(t, err)
			defer conn.Close()

			// exchange broadcasts a long and a short datagram, and reads until the short datagram arrives.
			exchange := func(buf []byte) {
				to := net.UDPAddrFromAddrPort(netip.MustParseAddrPort("10.9.0.255:9"))
				for _, payload := range []string{strings.Repeat("x", 1000), "short"} {
					_, err := conn.WriteTo([]byte(payload), to)
					require.NoError(t, err)
				}
				for {
					frames := []overlay.Frame{{Data: buf}}
					_, err := p.ReadFrames(frames)
					require.NoError(t, err)
					if bytes.HasSuffix(frames[0].Data, []byte("short")) {
						return
					}
				}
			}

			exchange(make([]byte, 500))
			require.Empty(t, logged.String(), "this buffer is small on purpose")

			exchange(make([]byte, 500, 2000))
			exchange(make([]byte, 500, 2000))
			require.Equal(t, 1, strings.Count(logged.String(), "\n"), logged.String())
			require.Contains(t, logged.String(), "before the next call port="+name+" size=1042 len=500 cap=2000")
		})
	}
}
