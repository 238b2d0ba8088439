package nodeext_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func TestIdentifyNamespace(t *testing.T) {
	id, err := nodeext.IdentifyNamespace("/proc/self/ns/net")
	require.NoError(t, err)
	require.NotZero(t, id)

	same, err := nodeext.IdentifyNamespace("/proc/thread-self/ns/net")
	require.NoError(t, err)
	require.Equal(t, id, same)

	_, err = nodeext.IdentifyNamespace(t.TempDir())
	require.Error(t, err)
}
