package mesh

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestRerouted: a connection that is not answered ends early if a new one would have another address. The routing table selects 127.0.0.1 for
// a loopback address, not the address that this connection has.
func TestRerouted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := func(source string, listen netip.AddrPort) error {
			r, err := New(Config{Name: name(1), Plaintext: true, Listen: listen})
			require.NoError(t, err)
			r.connector.transport.Unanswered = func(net.Conn) bool { return true }
			n := idleNeighbour(t, r, 0, wire.Features{Name: name(2)})
			n.Source, n.Remote = netip.MustParseAddr(source), netip.MustParseAddrPort("127.0.0.1:6783")
			r.neighbours[n.name()] = n
			r.connector.health.report(n, overlay.Event{Kind: overlay.OnHold})
			time.Sleep(ackInterval + time.Second)
			defer n.Fail(reason.ErrStopped)
			return context.Cause(n.Context())
		}
		all, one := netip.MustParseAddrPort("[::]:6783"), netip.MustParseAddrPort("127.0.0.2:6783")
		require.ErrorIs(t, ended("127.0.0.2", all), reason.ErrRerouted)
		require.NoError(t, ended("127.0.0.1", all))
		require.NoError(t, ended("127.0.0.2", one), "the operator has selected it")
	})
}
