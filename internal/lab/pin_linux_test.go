package lab

import (
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestPinnedCommands checks that commands get one processor each until all are taken, and that the caller keeps its own.
func TestPinnedCommands(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir()) // so that guests of other tests do not count
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	affinity := func(pid int) (set unix.CPUSet) {
		require.NoError(t, unix.SchedGetaffinity(pid, &set))
		return set
	}
	allowed := affinity(0)
	var sets []unix.CPUSet
	for range allowed.Count() + 1 {
		cmd := exec.CommandContext(t.Context(), "sleep", "3600")
		require.NoError(t, startPinned(cmd))
		t.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed it
		set := affinity(cmd.Process.Pid)
		require.Equal(t, 1, set.Count())
		if len(sets) < allowed.Count() {
			require.NotContains(t, sets, set)
		}
		sets = append(sets, set)
	}
	require.Equal(t, sets[0], sets[allowed.Count()])
	require.Equal(t, allowed, affinity(0))
}
