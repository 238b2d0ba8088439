package routing

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func TestStoredMarks(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(filepath.Join(t.TempDir(), "state")))
	require.NoError(t, err)
	defer s.Close()

	// Release 0.9 writes and reads only the keys "outbound" and "inbound".
	for mark, record := range map[Mark]map[string]bool{
		Unrestricted:   {"unrestricted": true},
		ClosedOutbound: {"outbound": true},
		Closed:         {"outbound": true, "inbound": true},
		Restricted:     {"outbound": true, "inbound": true, "restricted": true},
	} {
		require.NoError(t, s.Set(store.KeyRestrictions, record))
		r, err := OpenRestrictions(s)
		require.NoError(t, err)
		require.Equal(t, mark, r.Mark(), record)

		r.SetMark(Unmarked)
		r.SetMark(mark)
		require.NoError(t, s.Flush())
		var written map[string]bool
		require.True(t, s.Get(store.KeyRestrictions, &written))
		require.Equal(t, record, written)
	}
}
