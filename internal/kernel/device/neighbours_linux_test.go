package device

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestEnsureNeighbours uses copies of the kernel's files, because the real ones affect the whole machine.
func TestEnsureNeighbours(t *testing.T) {
	for name, tt := range map[string]struct {
		before    [3]string // gc_thresh1 to 3
		addresses int
		changed   []string
		after     [3]string
	}{
		"kernel's defaults":  {[3]string{"128\n", "512\n", "1024\n"}, 1 << 20, []string{"gc_thresh3=65536", "gc_thresh2=49152", "gc_thresh1=8192"}, [3]string{"8192", "49152", "65536"}},
		"small range":        {[3]string{"128\n", "512\n", "1024\n"}, 254, nil, [3]string{"128\n", "512\n", "1024\n"}},
		"range that fits":    {[3]string{"128\n", "512\n", "1024\n"}, 1024, nil, [3]string{"128\n", "512\n", "1024\n"}},
		"raised before":      {[3]string{"8192\n", "49152\n", "65536\n"}, 1 << 20, nil, [3]string{"8192\n", "49152\n", "65536\n"}},
		"higher in part":     {[3]string{"10000\n", "20000\n", "30000\n"}, 1 << 20, []string{"gc_thresh3=65536", "gc_thresh2=49152"}, [3]string{"10000\n", "49152", "65536"}},
		"higher than needed": {[3]string{"1\n", "2\n", "2000000\n"}, 1 << 20, nil, [3]string{"1\n", "2\n", "2000000\n"}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			files := []string{"gc_thresh1", "gc_thresh2", "gc_thresh3"}
			for i, f := range files {
				require.NoError(t, os.WriteFile(filepath.Join(dir, f), []byte(tt.before[i]), 0o600))
			}
			changed, err := ensureNeighbours(dir, tt.addresses)
			require.NoError(t, err)
			require.Equal(t, tt.changed, changed)
			for i, f := range files {
				got, err := os.ReadFile(filepath.Join(dir, f))
				require.NoError(t, err)
				require.Equal(t, tt.after[i], string(got))
			}
		})
	}
	changed, err := ensureNeighbours(t.TempDir(), 1<<20)
	require.NoError(t, err, "another namespace")
	require.Empty(t, changed)
}
