package overlayip

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
)

func TestParseOwner(t *testing.T) {
	for id, want := range map[string]Kind{
		"web": Container, "web/eth1": Container, "cni:odd": Container, "cni:weave/0123/eth0": Sandbox,
		"10.32.0.1":    DockerEndpoint,
		"weave:expose": Host, "weave:extern": External, ipam.Anonymous: External,
	} {
		require.Equal(t, want, ParseOwner(id).Kind, id)
	}
	require.Equal(t, "0123", ParseOwner("cni:weave/0123/eth0").Container)
}
