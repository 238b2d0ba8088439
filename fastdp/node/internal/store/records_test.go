package store

import (
	"crypto/ed25519"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// identityKey returns the key that a router with the given name gets from the store.
func identityKey(s *Store, name peer.Name) (ed25519.PrivateKey, error) {
	r, err := mesh.New(mesh.Config{Name: name, Store: s, Plaintext: true})
	if err != nil {
		return nil, err
	}
	return r.IdentityKey(), nil
}

// After a rollback, release 0.9 reads these keys.
func TestRecordsKeepTheirKeys(t *testing.T) {
	s, _ := openWithDisk(t)
	for key, old := range map[record.Key]string{
		record.Identity:           "identity-key",
		record.ShortID:            "shortid",
		record.Networks:           "networks",
		record.Devices:            "wiring",
		record.RemovedNetworks(3): "node.removed-networks.3",
	} {
		require.NoError(t, s.Save(key, []byte("17")))
		require.Equal(t, "17", s.text([]byte(old)))
		require.True(t, IsReserved(old))

		require.NoError(t, s.Save(key, nil))
		require.False(t, s.Get(old, new(int)))
	}
}

func TestInvalidRecords(t *testing.T) {
	s, _ := openWithDisk(t)
	for key, want := range map[record.Key]error{
		record.Identity:           nil,
		record.Devices:            nil,
		record.Networks:           boltfile.ErrDamaged,
		record.RemovedNetworks(0): boltfile.ErrDamaged,
	} {
		require.NoError(t, s.Save(key, []byte("{")))
		data, err := s.Load(key)
		require.ErrorIs(t, err, want)
		require.Nil(t, data)
	}
}
