package station

import (
	"context"
	"crypto/ed25519"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

// TestOrders checks that a station hands a new password to its program, and keeps its identity and the
// revocations in its directory.
func TestOrders(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	public, private, _ := ed25519.GenerateKey(nil)
	c := Config{Password: "old", Operator: peer.Key(public), Dir: t.TempDir(), Listen: "127.0.0.1:0", Hostname: "one"}
	var saved []string
	c.SavePasswords = func(passwords []string) error { saved = passwords; return nil }
	run := func(f func(keyring.Operator, keyring.Survey)) {
		n, err := Join(ctx, c)
		require.NoError(t, err)
		defer func() { require.NoError(t, n.Close()) }()
		s, err := n.orders.Survey(ctx)
		require.NoError(t, err)
		f(keyring.Operator{Key: private, Cluster: n.orders}, s)
	}
	var self peer.Identity
	run(func(o keyring.Operator, s keyring.Survey) {
		self = s.Peers[0].Identity
		require.NoError(t, o.Revoke(ctx, peer.Identity{Name: 7}))
		require.NoError(t, o.Rotate(ctx, []byte("new"), []peer.Identity{self}))
	})
	require.Equal(t, []string{"new"}, saved)
	c.SavePasswords = nil
	run(func(o keyring.Operator, s keyring.Survey) {
		require.Equal(t, self, s.Peers[0].Identity)
		require.Equal(t, []peer.Identity{{Name: 7}}, s.Revoked)
		require.ErrorContains(t, o.Rotate(ctx, []byte("newer"), []peer.Identity{self}), "Config.SavePasswords")
	})
}
