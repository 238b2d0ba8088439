package mesh

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// The path has recovered, but the dialling end's TCP connection has not. The other end sees nothing wrong
// with the old connection, and must prefer the new one whichever has the lower UID.
func TestStalledConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tcp, frames := meshtest.NewNetwork(time.Millisecond), overlaytest.NewNetwork()
		var rs []*running
		for i, targets := range [][]int{{2}, nil} {
			c := inMemory(tcp, i+1, targets...)
			var err error
			c.Switch, err = overlay.NewSwitch(overlay.SwitchConfig{Self: c.Name, Overlays: []overlay.Overlay{frames.Overlay(c.Name, "test")}})
			require.NoError(t, err)
			rs = append(rs, start(t, c, func(r *Router) {
				r.connector.transport.Unanswered = func(net.Conn) bool { return i == 0 }
			}))
		}
		time.Sleep(10 * time.Second)
		replaced := 0
		for range 8 {
			old := rs[0].view.Load().neighbours[name(2)]
			rs[0].connector.health.report(old, overlay.Event{Kind: overlay.Up})
			time.Sleep(stallInterval + time.Second)
			require.NotSame(t, old, rs[0].view.Load().neighbours[name(2)])
			for _, r := range rs {
				require.Len(t, r.Status().Connections, 1)
				require.Equal(t, "established", r.Status().Connections[0].State)
			}
			// The dialling end closes the old connection, and that can overtake the end of the handshake.
			if err := rs[1].Status().Ended[0].Err; !errors.Is(err, io.EOF) {
				require.ErrorIs(t, err, reason.ErrReplaced)
				replaced++
			}
		}
		require.NotZero(t, replaced)
		for _, r := range rs {
			r.stop()
		}
	})
}
