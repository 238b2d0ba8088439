package core

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

func TestOwnerRegistry(t *testing.T) {
	n, err := nodetest.NewNetwork(t, 0).Host("host1").Join(t.Context(), node.Config{Plaintext: true})
	require.NoError(t, err)
	require.NoError(t, newOwnerRegistry(n, nil).SetExternal(netip.MustParseAddr("10.32.0.2"), true))
	r := newOwnerRegistry(n, []netip.Prefix{netip.MustParsePrefix("10.32.0.3/12")})
	for id, want := range map[string]overlayip.Kind{
		"web": overlayip.Container, "10.32.0.1": overlayip.DockerEndpoint, "10.32.0.2": overlayip.External, "10.32.0.3": overlayip.External,
	} {
		require.Equal(t, want, r.Lookup(id).Kind, id)
	}
}
