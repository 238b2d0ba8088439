package docker

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	dockernetwork "github.com/moby/moby/api/types/network"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// TestSharedIsolatedNetwork covers what the tests with Docker cannot arrange: concurrent creations, an
// engine that does not answer, and a pair of networks that exist already.
func TestSharedIsolatedNetwork(t *testing.T) {
	k, err := newKnownNetworks(gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1}))
	require.NoError(t, err)
	k.fetch = func(context.Context) ([]dockernetwork.Summary, error) { return nil, errors.New("busy") }
	require.NoError(t, k.create(t.Context(), "id1", "blog"))
	require.ErrorContains(t, k.create(t.Context(), "id2", "blog"), "another Docker network already uses the isolated network blog")
	k.deleted("id1")
	require.NoError(t, k.create(t.Context(), "id2", "blog"))

	summary := func(name, isolated string) dockernetwork.Summary {
		options := map[string]string{"Network": isolated}
		return dockernetwork.Summary{Network: dockernetwork.Network{Name: name, Driver: plugin.Name, IPAM: dockernetwork.IPAM{Options: options}}}
	}
	k.set([]dockernetwork.Summary{summary("shop_front", "shop"), summary("shop_back", " Shop"), summary("other", "other"), summary("a", ""), summary("b", "")})
	require.ErrorContains(t, k.create(t.Context(), "id3", "shop"), "the Docker network shop_back already uses")
	require.Len(t, k.warnings(), 1)
	require.Contains(t, k.warnings()[0], "shop_back, shop_front are not isolated from each other")
}

// TestNameWithTwoMeanings recreates the network of a Compose project on one host at a time.
func TestNameWithTwoMeanings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := gossiptest.New(gossiptest.Config{})
		go func() { _ = cluster.Run(t.Context()) }()
		start := func(m gossip.Member) *knownNetworks {
			node := cluster.Node(m)
			k, err := newKnownNetworks(node)
			require.NoError(t, err)
			node.Start()
			return k
		}
		a := start(gossip.Member{Name: 1, UID: 1, Nickname: "a"})
		b := start(gossip.Member{Name: 2, UID: 2, Nickname: "b"})

		create := func(k *knownNetworks, options map[string]string) {
			n := dockernetwork.Network{Name: "shop_default", Driver: plugin.Name, IPAM: dockernetwork.IPAM{Options: options}}
			k.set([]dockernetwork.Summary{{Network: n}})
			synctest.Sleep(time.Minute)
		}
		create(a, nil)
		create(b, nil)
		require.Empty(t, b.warnings())

		isolated := map[string]string{"network": "shop"}
		create(b, isolated)
		require.Len(t, b.warnings(), 1)
		require.Contains(t, b.warnings()[0], "shop_default is in the isolated network shop here, but in the default network on a")

		create(a, isolated)
		require.Empty(t, b.warnings())
	})
}
