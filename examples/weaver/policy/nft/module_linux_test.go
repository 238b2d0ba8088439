package nft

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestLoadBridgeNetfilter unloads br_netfilter, so it must never run in the host's kernel. The
// features select the emulated guest, which has a distribution's modular kernel.
func TestLoadBridgeNetfilter(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.OpenVSwitch, lab.ConntrackZones, lab.SMP) || !lab.InGuest() {
		return
	}
	require.NoError(t, unix.DeleteModule("br_netfilter", 0))
	require.NoFileExists(t, bridgeSettings[0])
	require.NoError(t, BridgeNetfilter())
	require.FileExists(t, bridgeSettings[0])
}

// TestGuardWithoutBridgeFamily uses a family that no kernel has in place of the bridge family.
func TestGuardWithoutBridgeFamily(t *testing.T) {
	host, err := labtest.New(t).Host("node")
	require.NoError(t, err)
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	defer ns.Close()
	g := NewGuard(Config{NetNS: int(ns.Fd())})
	g.table.Family = 99
	require.ErrorIs(t, g.Reset(nil), errors.ErrUnsupported)
	require.ErrorIs(t, g.Remove(), errors.ErrUnsupported)
}
