package sleeve_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

func TestConformancePortable(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	loopback(t)
	open := func(t *testing.T, self peer.Name, at string) overlaytest.End {
		socket, err := udp.ListenPortable(netip.AddrPortFrom(netip.MustParseAddr(at), 0))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, socket.Close()) })
		return newEnd(t, self, socket.LocalAddr(), socket)
	}
	for name, which := range map[string]func(overlaytest.End) overlaytest.End{
		"sleeve": func(e overlaytest.End) overlaytest.End { return e }, "sleeve2": sleeve2,
	} {
		t.Run(name, func(t *testing.T) {
			overlaytest.TestOverlay(t, overlaytest.Carrier{Real: true, Quiet: 50 * time.Millisecond, Open: func(t *testing.T) (a, b overlaytest.End) {
				return which(open(t, nameA, "127.0.0.1")), which(open(t, nameB, "127.0.0.2"))
			}})
		})
	}
}
