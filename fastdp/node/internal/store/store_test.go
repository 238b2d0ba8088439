package store

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// TestAttachmentOfOldFile loads an attachment stored by a version without several interfaces and routes.
func TestAttachmentOfOldFile(t *testing.T) {
	s, err := Open(nodeext.Prefix(t.TempDir()))
	require.NoError(t, err)
	defer s.Close()
	old := `{"id":"c1","netns":"/run/netns/c1","interface":"ethwe","port":"vethweplabc","addresses":["10.32.0.1/12"],"names":["web"]}`
	require.NoError(t, s.db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucketAttachments).Put([]byte("c1"), []byte(old)) }))
	want := workload.Record{
		ID: "c1", Phase: workload.Running,
		Identity: workload.Identity{Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}, Names: []string{"web"}},
		Device:   workload.Device{NetNS: "/run/netns/c1", Interface: "ethwe", Port: "vethweplabc"},
	}
	got, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{want}, got)
	want.Gateway = netip.MustParseAddr("10.32.0.2")
	require.NoError(t, s.PutAttachments(want))
	got, err = s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []workload.Record{want}, got)
}

// TestUnchangedNamesAreNotWritten counts write transactions, each of which costs two calls of fdatasync.
func TestUnchangedNamesAreNotWritten(t *testing.T) {
	s, err := Open(nodeext.Prefix(t.TempDir()))
	require.NoError(t, err)
	defer s.Close()
	transactions := func() (n int) {
		require.NoError(t, s.db.View(func(tx *bolt.Tx) error { n = tx.ID(); return nil }))
		return n
	}
	name := Name{Name: "web.weave.local.", Owner: "c1", Addr: netip.MustParseAddr("10.32.0.1")}
	require.NoError(t, s.PutNames(name))
	before := transactions()
	require.NoError(t, s.PutNames(name))
	require.NoError(t, s.DeleteNames([]Name{{Name: "other.weave.local.", Owner: "c1", Addr: name.Addr}}))
	require.Equal(t, before, transactions())
	name.Attached = true
	require.NoError(t, s.PutNames(name))
	require.Equal(t, before+1, transactions())
}
