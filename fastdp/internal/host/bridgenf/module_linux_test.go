package bridgenf

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestLoadBridgeNetfilter unloads br_netfilter, so it must never run in the host's kernel. The
// features select the emulated guest, which has a distribution's modular kernel.
func TestLoadBridgeNetfilter(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.OpenVSwitch, lab.SMP) || !lab.InGuest() {
		return
	}
	require.NoError(t, unix.DeleteModule("br_netfilter", 0))
	require.NoFileExists(t, bridgeSettings[0])
	require.NoError(t, EnableAll())
	require.FileExists(t, bridgeSettings[0])
}
