package labtest_test

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestRequireOpenVSwitch(t *testing.T) {
	if !labtest.RequireOpenVSwitch(t) {
		return
	}
	family, err := netlink.GenlFamilyGet("ovs_flow")
	require.NoError(t, err)
	require.NotZero(t, family.ID)
}

func TestRequireEveryFeature(t *testing.T) {
	for _, f := range []lab.Feature{lab.OpenVSwitch, lab.ESP, lab.Netem, lab.Geneve} {
		t.Run(string(f), func(t *testing.T) {
			if !labtest.RequireKernel(t, f) {
				return
			}
			require.NoError(t, f.Probe())
		})
	}
}

// trialVariable is the environment variable with the names of trials: tests whose results are checked by other tests.
const trialVariable = "OVERWEAVE_LAB_TRIAL"

// TestTrial runs the named trials, or else one that passes, in a guest if this kernel lacks netem.
func TestTrial(t *testing.T) {
	lab.Boot() // the first process of a guest has no environment yet that says what to do
	for trial := range strings.SplitSeq(cmp.Or(os.Getenv(trialVariable), "pass"), ",") {
		t.Run(trial, func(t *testing.T) {
			if labtest.RequireKernel(t, lab.Netem) {
				try(t, trial)
			}
		})
	}
}

func try(t *testing.T, trial string) {
	fmt.Println("trial", trial, "in guest", lab.InGuest(), "short", testing.Short())
	switch trial {
	case "pass":
		require.NoError(t, lab.Netem.Probe())
	case "fail":
		t.Error("as told")
	case "panic":
		panic("as told")
	case "exit":
		os.Exit(7)
	case "skip":
		t.Skip("as told")
	case "crash":
		endGuest(t)
	}
}

// lastWords is what endGuest writes to the guest's console.
const lastWords = "the trial stops this kernel"

// endGuest stops the guest in which the test runs.
func endGuest(t *testing.T) {
	require.True(t, lab.InGuest())
	require.NoError(t, os.WriteFile("/dev/kmsg", []byte("<0>"+lastWords+"\n"), 0))
	require.NoError(t, unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF))
	for {
		_ = unix.Pause()
	}
}

// runTrials runs trials in a separate process with one guest for all, and returns its output and exit code.
func runTrials(t *testing.T, trials string, env ...string) (output string, code int) {
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.run=^TestTrial$", "-test.short", "-test.parallel=1")
	cmd.Env = append(append(os.Environ(), trialVariable+"="+trials), env...)
	out, _ := cmd.CombinedOutput()
	return string(out), cmd.ProcessState.ExitCode()
}

// needsGuest skips a test if the trial would not run in a guest.
func needsGuest(t *testing.T) {
	labtest.Heavy(t)
	if lab.Missing(lab.Netem) == nil {
		t.Skip("this kernel has what the trial needs")
	}
	info, _ := debug.ReadBuildInfo()
	if slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("a guest has no race detector")
	}
}

func TestResultsComeOutOfTheGuest(t *testing.T) {
	needsGuest(t)
	if _, err := lab.Guests(); err != nil {
		labtest.RequireKernel(t, lab.Netem) // says so
		return
	}
	temp := labtest.TempDir(t)
	out, code := runTrials(t, "pass,fail,panic,exit,skip", "TMPDIR="+temp)
	require.Equal(t, 1, code, out)
	for _, c := range []struct{ trial, result, said string }{
		{"pass", "PASS", "trial pass in guest true short true"},
		{"fail", "FAIL", "as told"},
		{"panic", "FAIL", "panic: as told"},
		{"exit", "FAIL", "exit code 7"},
		{"skip", "SKIP", "as told"},
	} {
		_, said, _ := strings.Cut(out, "=== CONT  TestTrial/"+c.trial+"\n")
		said, _, _ = strings.Cut(said, "\n=== ")
		require.Contains(t, said, c.said)
		require.Regexp(t, `(?m)^    --- `+c.result+`: TestTrial/`+c.trial+` `, out)
	}
	require.Eventually(t, func() bool { // the guest ends after the process
		left, err := os.ReadDir(temp)
		return err == nil && len(left) == 0
	}, time.Minute, 50*time.Millisecond, "files are left")
}

// TestGuestEnds runs a trial that stops its guest. That trial must fail without a second attempt, and
// must not affect the other trial.
func TestGuestEnds(t *testing.T) {
	needsGuest(t)
	if _, err := lab.Guests(); err != nil {
		labtest.RequireKernel(t, lab.Netem) // says so
		return
	}

	out, code := runTrials(t, "crash,pass")
	require.Equal(t, 1, code, out)
	require.Contains(t, out, "--- FAIL: TestTrial/crash ")
	require.Contains(t, out, "the guest has ended")
	require.Contains(t, out, lastWords)
	require.Equal(t, 1, strings.Count(out, "trial crash in guest true"), out)
	require.Contains(t, out, "--- PASS: TestTrial/pass ")
}

func TestGuestThatIsNamedMustBeThere(t *testing.T) {
	needsGuest(t)
	out, code := runTrials(t, "pass", "OVERWEAVE_GUEST=/nowhere/guest", "OVERWEAVE_REQUIRE_LAB=")
	require.Equal(t, 1, code, out)
	require.Contains(t, out, "/nowhere/guest")
}

func TestMissingGuestSkipsOrFails(t *testing.T) {
	needsGuest(t)
	for required, result := range map[string]string{"": "SKIP", "1": "FAIL"} {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.run=^TestTrial$")
		cmd.Env = append(os.Environ(), trialVariable+"=pass", "PATH=/nowhere", "XDG_CACHE_HOME="+t.TempDir(),
			"OVERWEAVE_GUEST=", "OVERWEAVE_EXTRA_GUEST=", "OVERWEAVE_REQUIRE_LAB="+required)
		out, _ := cmd.CombinedOutput()
		require.Regexp(t, `(?m)^    --- `+result+`: TestTrial/pass `, string(out))
		reason := regexp.MustCompile(`.*` + regexp.QuoteMeta(lab.ErrNoGuest.Error()) + `.*`).FindString(string(out))
		require.Contains(t, reason, "make test-all", string(out))
	}
}
