package store

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/examples/weaver/api"
)

// TestFiles checks that a directory without a final slash contains the files, unless there are already files beside it.
func TestFiles(t *testing.T) {
	dir := t.TempDir()
	folder := filepath.Join(dir, "folder")
	require.NoError(t, os.Mkdir(folder, 0o700))
	for prefix, want := range map[string]string{
		folder:                      filepath.Join(folder, stateFile),
		folder + "/":                filepath.Join(folder, stateFile),
		folder + "/db-":             filepath.Join(folder, "db-"+stateFile),
		filepath.Join(dir, "new/x"): filepath.Join(dir, "new/x"+stateFile),
	} {
		got, err := Prefix(prefix).File(stateFile)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.DirExists(t, filepath.Dir(got))
	}
	require.NoError(t, os.WriteFile(folder+stateFile, nil, 0o600))
	got, err := Prefix(folder).File(allocationsFile)
	require.NoError(t, err)
	require.Equal(t, folder+allocationsFile, got, "as an earlier version did")
}

// TestAttachmentOfOldFile loads an attachment stored by a version without several interfaces and routes.
func TestAttachmentOfOldFile(t *testing.T) {
	s, err := Open(Prefix(t.TempDir()))
	require.NoError(t, err)
	defer s.Close()
	old := `{"id":"c1","netns":"/run/netns/c1","interface":"ethwe","port":"vethweplabc","addresses":["10.32.0.1/12"],"names":["web"]}`
	require.NoError(t, s.db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucketAttachments).Put([]byte("c1"), []byte(old)) }))
	want := api.Attachment{
		ID: "c1", NetNS: "/run/netns/c1", Interface: "ethwe", Port: "vethweplabc",
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}, Names: []string{"web"},
	}
	got, err := s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []api.Attachment{want}, got)
	want.Gateway = netip.MustParseAddr("10.32.0.2")
	require.NoError(t, s.PutAttachments(want))
	got, err = s.Attachments()
	require.NoError(t, err)
	require.Equal(t, []api.Attachment{want}, got)
}
