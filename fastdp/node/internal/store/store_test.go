package store

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/compose/nodeext"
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

// TestRecordsSurviveRollback checks what releases without labels see of a record, and what they leave of it.
func TestRecordsSurviveRollback(t *testing.T) {
	type released struct {
		ID  string `json:"id"`
		MAC string `json:"mac,omitempty"`
		Pod *pod   `json:"pod,omitempty"`
	}
	const mac = "02:00:00:00:00:01"
	labels := map[string]string{nodeext.LabelPodNamespace: "shop", nodeext.LabelPodName: "web", nodeext.LabelPodUID: "1"}
	convert := func(from, to any) {
		data, err := json.Marshal(from)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(data, to))
	}
	running := func(id, mac string, labels map[string]string) workload.Record {
		return workload.Record{ID: id, Phase: workload.Running, Identity: workload.Identity{MAC: mac, Labels: labels}}
	}
	adopted := running("adopted", mac, nil)
	adopted.Adopted = true

	for _, tt := range []struct {
		att      workload.Record
		seen     released
		returned workload.Record
	}{
		{running("pod", mac, labels), released{"pod", mac, &pod{"shop", "web", "1"}}, running("pod", mac, labels)},
		{adopted, released{"adopted", mac, nil}, adopted},
		{running("plain", mac, map[string]string{"a": "b"}), released{ID: "plain"}, running("plain", "", nil)},
	} {
		var seen released
		var same, returned attachmentRecord
		convert(recordOf(tt.att), &same)
		convert(recordOf(tt.att), &seen)
		convert(seen, &returned)
		require.Equal(t, tt.att, same.attachment())
		require.Equal(t, tt.seen, seen)
		require.Equal(t, tt.returned, returned.attachment())
	}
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
