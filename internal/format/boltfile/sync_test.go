package boltfile

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/internal/rig/fsynctest"
)

func TestUpdateWaitsForDisk(t *testing.T) {
	f, err := Open(filepath.Join(t.TempDir(), "db"))
	require.NoError(t, err)
	defer f.Close()

	write := func() error {
		return f.Update(func(tx *bolt.Tx) error {
			_, err := tx.CreateBucketIfNotExists([]byte("bucket"))
			return err
		})
	}

	// Growing the file is synchronous in any case, so that has to happen first.
	for range 3 {
		require.NoError(t, write())
	}
	require.ErrorIs(t, fsynctest.Fail(t, write), syscall.EIO)
}
