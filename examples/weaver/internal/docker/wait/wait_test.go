package wait

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestProvide puts this program into a folder, replaces another version there, and leaves an equal one alone.
func TestProvide(t *testing.T) {
	if err := CheckStatic(); err != nil {
		labtest.Unavailable(t, err)
	}
	program := filepath.Join(t.TempDir(), "w")
	require.NoError(t, os.WriteFile(program, []byte("old"), 0o600))
	require.NoError(t, Provide(filepath.Dir(program), false))
	self, err := os.Executable()
	require.NoError(t, err)
	want, err := os.Stat(self)
	require.NoError(t, err)
	first, err := os.Stat(program)
	require.NoError(t, err)
	require.Equal(t, want.Size(), first.Size())
	require.Equal(t, os.FileMode(0o755), first.Mode())
	require.NoError(t, Provide(filepath.Dir(program), false))
	second, err := os.Stat(program)
	require.NoError(t, err)
	require.True(t, os.SameFile(first, second))
}

// TestAwait counts how often a container asks for its interface: often at first, and rarely after an hour.
func TestAwait(t *testing.T) {
	for after, most := range map[time.Duration]int{100 * time.Millisecond: 20, time.Hour: 4000} {
		synctest.Test(t, func(t *testing.T) {
			begun, asked := time.Now(), 0
			await(func() bool { asked++; return time.Since(begun) >= after })
			require.LessOrEqual(t, asked, most)
			require.LessOrEqual(t, time.Since(begun), after+firstPause+after/20)
		})
	}
}
