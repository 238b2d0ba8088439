//go:build soak

package roster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// TestModel checks reclaim.pml with Debian's spin, which it downloads. It also needs a C compiler. One run with
// all features has too many states, so each run combines some of them.
func TestModel(t *testing.T) {
	spin := labtest.RequirePath(t, toolbox.Spin(), "root/usr/bin/spin")
	for what, flags := range map[string]string{
		"grants and arbitrary gossip": "-DBALLOTS=2 -DGOSSIP=1",
		"competing reclaims":          "-DBALLOTS=3 -DGRANT=0",
		"a voter leaves":              "-DBALLOTS=3 -DGRANT=0 -DDELAYS=0 -DLEAVE=1",
		"seats are held and refused":  "-DBALLOTS=2 -DCOUNCIL=1",
		"a dead voter is removed":     "-DBALLOTS=3 -DGRANT=0 -DDELAYS=0 -DCOUNCIL=1 -DRMPEER=1",
		"a proposer loses its disk":   "-DBALLOTS=2 -DGRANT=0 -DCOUNCIL=1 -DWIPE=B",
		"an owner loses its disk":     "-DBALLOTS=2 -DGRANT=0 -DCOUNCIL=1 -DWIPE=X",
		"a disk is lost amid ballots": "-DBALLOTS=3 -DGRANT=0 -DDELAYS=0 -DWIPE=X",
	} {
		t.Run(what, func(t *testing.T) {
			report := verify(t, spin, flags)
			require.Contains(t, report, "errors: 0")
			require.NotRegexp(t, "not completed|too small|reached -DMEMLIM", report)
		})
	}

	for _, flaw := range []string{
		"NOQUORUM", "NOFINISH", "NOBUSY", "NOLISTED", "NOINHERIT",
		"NOBALLOT -DGRANT=0 -DRMPEER=1", "NOABSTAIN -DGRANT=0 -DWIPE=X",
	} {
		t.Run(flaw, func(t *testing.T) {
			require.Contains(t, verify(t, spin, "-DBALLOTS=2 -D"+flaw), "assertion violated")
		})
	}
}

// verify searches all states of the model, and returns the verifier's report.
func verify(t *testing.T, spin, flags string) string {
	model, err := os.ReadFile("reclaim.pml")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "reclaim.pml"), model, 0o644))
	run := func(program, args string) string {
		cmd := exec.CommandContext(t.Context(), program, strings.Fields(args)...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	run(spin, "-a "+flags+" reclaim.pml")
	run("cc", "-O1 -w -DSAFETY -DNOREDUCE -DMEMLIM=1500 -o pan pan.c")
	report := run("./pan", "-n -m100000 -w22")
	t.Log(report)
	return report
}
