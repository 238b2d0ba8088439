package boltfile

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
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

func TestFailedUpdateSparesItsGroup(t *testing.T) {
	f, err := Open(filepath.Join(t.TempDir(), "db"))
	require.NoError(t, err)
	defer f.Close()

	waiting := &update{fn: func(tx *bolt.Tx) error {
		_, err := tx.CreateBucket(bucket)
		return err
	}}
	f.updates.add(waiting)
	require.ErrorIs(t, f.Update(func(*bolt.Tx) error { return syscall.EINVAL }), syscall.EINVAL)

	require.True(t, waiting.done)
	require.NoError(t, waiting.err)
	require.NoError(t, f.View(func(tx *bolt.Tx) error {
		require.NotNil(t, tx.Bucket(bucket))
		return nil
	}))
}

// A daemon must not start with a file whose damage it would notice only at a later read.
func TestOpenReadsEveryPage(t *testing.T) {
	path := newFile(t)
	content, err := os.ReadFile(path)
	require.NoError(t, err)

	// Free pages may hold earlier copies of the key.
	for page := range slices.Chunk(content, os.Getpagesize()) {
		if bytes.Contains(page, []byte("key 0255")) {
			clear(page)
		}
	}
	require.NoError(t, os.WriteFile(path, content, 0o600))

	_, err = Open(path)
	require.ErrorIs(t, err, ErrDamaged)
}
