package store

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func TestDirectWriteReplacesDeferredRecord(t *testing.T) {
	prefix := nodeext.Prefix(t.TempDir() + "/")
	s, err := Open(prefix)
	require.NoError(t, err)
	for _, id := range []string{"deleted", "kept", "replaced"} {
		s.PutAttachmentLater(workload.Record{ID: id, Phase: workload.Running, Identity: workload.Identity{Health: "old"}})
	}
	require.NoError(t, s.DeleteAttachment("deleted"))
	require.NoError(t, s.PutAttachments(workload.Record{ID: "replaced", Phase: workload.Running, Identity: workload.Identity{Health: "new"}}))
	require.NoError(t, s.Close())

	s, err = Open(prefix)
	require.NoError(t, err)
	defer s.Close()
	stored, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{
		{ID: "kept", Phase: workload.Running, Identity: workload.Identity{Health: "old"}},
		{ID: "replaced", Phase: workload.Running, Identity: workload.Identity{Health: "new"}},
	}, stored)
}

// A container's names are withdrawn before its backends, and must not wait for a write that has stalled.
func TestUnstoredNamesNeedNoDisk(t *testing.T) {
	s, err := Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	defer s.Close()
	stored := Name{Name: "db.weave.local", Owner: "db", Addr: netip.MustParseAddr("10.32.0.1")}
	require.NoError(t, s.PutNames(stored))
	require.NoError(t, s.update(func(*bolt.Tx) error {
		return errors.Join(s.PutNames(stored), s.DeleteNames([]Name{{Name: "web.weave.local"}}))
	}))
	s.Intercept(func() error { return syscall.ENOSPC })
	require.ErrorIs(t, s.DeleteNames([]Name{stored}), syscall.ENOSPC)
}

// A full disk fails a transaction only at its commit. The empty ID stands in for that.
func TestFailedWriteKeepsDeferredRecord(t *testing.T) {
	s, err := Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	defer s.Close()
	current := workload.Record{ID: "web", Phase: workload.Running, Identity: workload.Identity{Health: "unhealthy"}}
	s.PutAttachmentLater(current)
	require.Error(t, s.PutAttachments(workload.Record{ID: "web", Phase: workload.Running}, workload.Record{}))
	require.NoError(t, s.Flush())
	stored, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{current}, stored)
}

func TestFlushSkipsRecordReplacedInSameTransaction(t *testing.T) {
	s, err := Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	defer s.Close()
	s.PutAttachmentLater(workload.Record{ID: "web", Phase: workload.Running})
	require.NoError(t, s.update(func(tx *bolt.Tx) error {
		s.deferred.cancel(tx, bucketAttachments, "web")
		return s.deferred.write(tx)
	}))
	stored, err := s.Attachments()
	require.NoError(t, err)
	require.Empty(t, stored)
	require.Empty(t, s.deferred.snapshot())
}
