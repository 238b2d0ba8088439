package store

import (
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/rig/fsynctest"
	"github.com/overweave/overweave/mesh/record"
)

// openWithDisk returns a store, and a switch that fills its disk.
func openWithDisk(t *testing.T) (s *Store, full *atomic.Bool) {
	s, err := Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })

	full = new(atomic.Bool)
	s.Intercept(func() error {
		if full.Load() {
			return syscall.ENOSPC
		}
		return nil
	})
	return s, full
}

var dbName = Name{Name: "db.weave.local", Owner: "db", Addr: netip.MustParseAddr("10.32.0.1")}

func TestFailedWriteIsReportedAndCanBeRepeated(t *testing.T) {
	s, full := openWithDisk(t)
	writes := []func() error{
		func() error { return s.PutNames(dbName) },
		func() error { return s.Save(record.Networks, []byte("1")) },
		func() error { _, err := identityKey(s, 1); return err },
	}

	for _, write := range writes {
		full.Store(true)
		require.ErrorIs(t, write(), syscall.ENOSPC)
		full.Store(false)
		require.NoError(t, write())
	}

	names, err := s.Names()
	require.NoError(t, err)
	require.Equal(t, []Name{dbName}, names)
	data, err := s.Load(record.Networks)
	require.NoError(t, err)
	require.Equal(t, "1", string(data))
}

func TestRecordThatChangesDuringFlushIsWrittenAgain(t *testing.T) {
	s, full := openWithDisk(t)
	s.SetLater("key", "old")
	require.NoError(t, s.update(func(tx *bolt.Tx) error {
		defer s.SetLater("key", "new")
		return s.deferred.write(tx)
	}))
	require.NoError(t, s.Flush())

	var value string
	require.True(t, s.Get("key", &value))
	require.Equal(t, "new", value)

	full.Store(true)
	require.NoError(t, s.Flush(), "nothing is left to write")
}

func TestCloneKeepsNothingOfItsOriginal(t *testing.T) {
	s, _ := openWithDisk(t)
	original, err := identityKey(s, 1)
	require.NoError(t, err)
	require.NoError(t, s.PutNames(dbName))
	s.PutAttachmentLater(workload.Record{ID: "db", Phase: workload.Running})

	require.NoError(t, s.StartOver(2))
	require.NoError(t, s.Flush())
	attachments, err := s.Attachments()
	require.NoError(t, err)
	require.Empty(t, attachments)

	key, err := identityKey(s, 2)
	require.NoError(t, err)
	require.NotEqual(t, original, key)

	require.NoError(t, s.PutNames(dbName))
	names, err := s.Names()
	require.NoError(t, err)
	require.Len(t, names, 1, "the name no longer counts as stored")
}

// Some file systems report a full disk only when the data is flushed.
func TestDiskRecoversOnlyIfProbeIsFlushed(t *testing.T) {
	s, full := openWithDisk(t)
	full.Store(true)
	require.Error(t, s.Set("key", 1))
	full.Store(false)

	probe := func() error {
		s.disk.probe(s.path + ".probe")
		return nil
	}
	require.NoError(t, fsynctest.Fail(t, probe))
	require.NotEmpty(t, s.Trouble())

	require.NoError(t, probe())
	require.Empty(t, s.Trouble())
}
