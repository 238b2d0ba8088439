//go:build soak

package e2e

import (
	"errors"
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

var oneScenario = flag.Int("scenario", -1, "makes TestStockKernel run only the quick scenario with this number, modulo their count")

func quickScenarios() []scenario {
	return slices.DeleteFunc(slices.Clone(scenarios), func(s scenario) bool { return !s.quick })
}

// TestStockKernel runs the scenarios without --mode, on the Debian kernel that OVERWEAVE_GUEST names.
// All of Debian's kernels have Open vSwitch and ESP, so the daemons must choose them. The encrypted path
// runs a second time with the kernel's ESP offload.
func TestStockKernel(t *testing.T) {
	kernel, ok := lab.SelectedKernel()
	if !ok {
		labtest.Unavailable(t, errors.New("OVERWEAVE_GUEST names no stock kernel; run `make soak-kernels`"))
	}

	// On a slow machine, other scenarios take up to five minutes in the emulator, which the gate cannot afford.
	chosen := scenarios
	if *oneScenario >= 0 {
		quick := quickScenarios()
		chosen = []scenario{quick[*oneScenario%len(quick)]}
	}

	paths := slices.DeleteFunc(slices.Clone(dataPaths), func(p dataPath) bool { return p.mode != "bridged_fastdp" })
	withOffload := paths[slices.IndexFunc(paths, func(p dataPath) bool { return p.wire == wireESP })]
	withOffload.name += "-offload"
	withOffload.gro = true
	withOffload.espOffload = true

	for _, path := range append(paths, withOffload) {
		t.Run(path.name, func(t *testing.T) {
			if !labtest.RequireQuietKernel(t, lab.GuestKernel) {
				return
			}
			release, err := os.ReadFile("/proc/sys/kernel/osrelease")
			require.NoError(t, err)
			t.Logf("Linux %s", release)
			require.True(t, strings.HasPrefix(string(release), kernel.Version+"."), "want Linux %s", kernel.Version)
			if kernel == toolbox.ArmKernel() {
				require.Equal(t, 16<<10, os.Getpagesize())
			}
			if path.espOffload {
				removeModuleAfterwards(t, path.offloadModule())
			}
			path.defaultMode = true
			runScenarios(t, path, chosen)
		})
	}
}
