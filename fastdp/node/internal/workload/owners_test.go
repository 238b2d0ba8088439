package workload

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
)

func TestCheckID(t *testing.T) {
	require.NoError(t, CheckID("10.32.0.2"))
	for _, id := range []string{overlayip.HostID, ipam.Anonymous, ExtraPrefix + "web", MovableID, ServicePrefix + "web"} {
		require.Error(t, CheckID(id), id)
	}
}
