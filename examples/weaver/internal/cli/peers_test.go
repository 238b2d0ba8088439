package cli

import (
	"context"
	"crypto/ed25519"
	"math"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

// A slowCluster has one peer, which carries out an order when it gets the order for the second time.
type slowCluster struct {
	operator        peer.Key
	surveys, orders int
}

func (c *slowCluster) Survey(context.Context) (keyring.Survey, error) {
	c.surveys++
	p := keyring.Peer{Identity: peer.Identity{Name: 1, Key: peer.Key{1}}, Operator: c.operator}
	if c.orders >= 2 {
		p.Revocation = math.MaxUint64
	}
	return keyring.Survey{Self: 1, Peers: []keyring.Peer{p}}, nil
}

func (c *slowCluster) Submit(context.Context, []byte) error {
	c.orders++
	return nil
}

func TestRevocationSurveysOnlyAfterOrders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		public, key, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		cluster := &slowCluster{operator: peer.Key(public)}
		op := keyring.Operator{Key: key, Cluster: &surveyCache{Cluster: cluster}}

		_, err = op.Cluster.Survey(t.Context())
		require.NoError(t, err)
		require.NoError(t, op.Revoke(t.Context(), peer.Identity{Name: 2}))
		after, err := op.Cluster.Survey(t.Context())
		require.NoError(t, err)

		require.NotZero(t, after.Peers[0].Revocation)
		require.Equal(t, 2, cluster.orders)
		require.Equal(t, 3, cluster.surveys, "one before the first order, and one after each order")
	})
}
