package wiring

import (
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// A port is broken but holds a device if the device was removed between the opening of two queues.
func TestBrokenPortThatHoldsItsDevice(t *testing.T) {
	labtest.RequireTAP(t)
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		var b Bridge
		r := NewReconciler(slog.New(slog.DiscardHandler))
		err := b.Open(Config{
			Name: DefaultBridge, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, Mode: ModeBridge, MaxPortMACs: -1,
			Save: func(Wiring) error { return nil }, Ports: func() []string { return nil },
		}, r)
		if err != nil {
			return err
		}
		b.Port.current.Load().broken.Store(true)
		r.Pass(t.Context(), time.Now())
		assert.True(t, b.Port.works())
		return b.Close()
	}))
}
