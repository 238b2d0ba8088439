package sleeve_test

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// TestRunNotCalled: the status of links and the log report that Run was not called.
func TestRunNotCalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := sleevetest.New(1)
		conn, err := network.Listen(addrA)
		require.NoError(t, err)
		defer func() { _ = conn.Close() }()
		var log bytes.Buffer
		idle, err := sleeve.New(sleeve.Config{Self: nameA, Socket: conn, Log: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		other := memoryEnd(t, network, nameB, addrB)
		for i, o := range []overlay.PortedOverlay{idle, idle.Overlays()[0].(overlay.PortedOverlay)} {
			require.Equal(t, addrA.Port(), o.MeshPort())
			c := overlaytest.Connect(overlaytest.End{Overlay: o, Self: nameA, Addr: addrA}, other, uint64(i+1), nil)
			require.NoError(t, c.A.Prepare())
			c.A.Confirm()
			time.Sleep(10 * time.Second)
			synctest.Wait()
			require.Equal(t, "sleeve: Run was not called", c.A.Link.Status().Reason)
			require.Equal(t, 1, bytes.Count(log.Bytes(), []byte("Run was not called")), "%s", &log)
			c.Close()
		}
	})
}
