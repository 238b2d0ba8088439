package hostnet_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/hostnet"
)

// TestHandover checks that a Host leaves its port in Config.Handover, and that the next Host claims it.
func TestHandover(t *testing.T) {
	file, err := handover.New()
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })

	first, err := handover.Load(file, nil)
	require.NoError(t, err)
	h, stop := start(t, hostnet.Config{Handover: first})
	attach(t, h, "kept", "10.32.0.1/24") // so that the bridge stays
	stop()
	require.NoError(t, first.Close())

	second, err := handover.Load(file, nil)
	require.NoError(t, err)
	t.Cleanup(second.Clear) // the next test needs the name of the TAP device
	kept := second.Unclaimed("")
	require.Len(t, kept, 1)

	start(t, hostnet.Config{Handover: second})
	require.Empty(t, second.Unclaimed(""))
	require.True(t, second.Has(kept[0]))
}
