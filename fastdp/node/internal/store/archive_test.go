package store

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func TestArchive(t *testing.T) {
	prefix := nodeext.Prefix(t.TempDir() + "/")
	var want [][]byte
	for run := range 4 {
		s, err := Open(prefix)
		require.NoError(t, err)
		a, restored, err := s.OpenArchive()
		require.NoError(t, err)
		require.Equal(t, want, restored)
		if run == 2 {
			require.NoError(t, a.Delete())
			want = nil
		}
		for i := range 2 {
			want = append(want, fmt.Appendf(nil, "[%d,%d]", run, i))
			require.NoError(t, a.Add(want[len(want)-1]))
		}
		require.NoError(t, s.Close())
	}
}
