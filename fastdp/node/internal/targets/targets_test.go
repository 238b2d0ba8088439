package targets

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh"
)

func TestStoredHostTargets(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	defer s.Close()

	list := Open(s, []string{"Web@10.0.0.2+192.0.2.2"}, false, "")
	list.Router, err = mesh.New(mesh.Config{Name: 1, Targets: list.Current(), Plaintext: true})
	require.NoError(t, err)
	require.NoError(t, list.Connect(false, []string{"db@10.0.0.3", "old@10.0.0.4"}))
	require.NoError(t, list.Forget([]string{"10.0.0.4"}))

	resumed := Open(s, nil, true, "")
	require.Equal(t, []string{"Web@10.0.0.2+192.0.2.2", "db@10.0.0.3"}, resumed.Current())
}

func TestStoredAlternateAddresses(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	defer s.Close()

	given := []string{"10.0.0.2|10.1.0.2", "db@10.0.0.3|10.1.0.3+192.0.2.3"}
	list := Open(s, given, false, "")
	require.NoError(t, list.Save())
	resumed := Open(s, nil, true, "")
	require.Equal(t, given, resumed.Current())

	// Release 0.9 finds targets that it can parse, and what it stores is valid after the next upgrade.
	var released struct {
		targetsRecord
		Full *targetsRecord
	}
	require.True(t, s.Get(store.KeyTargets, &released))
	require.Equal(t, []string{"10.0.0.2", "db@10.0.0.3+192.0.2.3"}, released.Now)
	require.Nil(t, released.Full)

	released.Now = []string{"10.0.0.5"}
	released.Full = &targetsRecord{Now: []string{"web@10.0.0.5"}}
	require.NoError(t, s.Set(store.KeyTargets, released))
	resumed = Open(s, nil, true, "")
	require.Equal(t, released.Full.Now, resumed.Current())

	// The second record of release 0.9 does not override a later change.
	list = Open(s, []string{"10.0.0.6"}, false, "")
	require.NoError(t, list.Save())
	resumed = Open(s, nil, true, "")
	require.Equal(t, []string{"10.0.0.6"}, resumed.Current())
}
