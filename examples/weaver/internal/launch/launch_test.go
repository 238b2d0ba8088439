package launch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

func TestOnlyTheAddonMakesARouter(t *testing.T) {
	var c Config
	plain, err := c.withDefaults()
	require.NoError(t, err)
	require.False(t, plain.Unrestricted)

	c.Kubernetes.Addon = func() api.ClusterStatus { return api.ClusterStatus{} }
	addon, err := c.withDefaults()
	require.NoError(t, err)
	require.True(t, addon.Unrestricted)
}
