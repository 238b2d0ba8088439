package docker

import (
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
)

func TestChosenDefaultNetworkHasNoWarning(t *testing.T) {
	var w Watcher
	for name, options := range map[string]map[string]string{"chosen": {"default-network": "true"}, "old": nil} {
		n := network.Network{Name: name, Driver: plugin.Name, IPAM: network.IPAM{Driver: plugin.Name}, Options: options}
		w.networks = append(w.networks, network.Summary{Network: n})
	}

	require.Len(t, w.Warnings(), 1)
	require.Contains(t, w.Warnings()[0], "Docker network old is not isolated")
}
