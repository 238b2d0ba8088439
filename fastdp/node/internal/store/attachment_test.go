package store

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

func loadRecord(t *testing.T, data string) workload.Record {
	t.Helper()
	var r attachmentRecord
	require.NoError(t, json.Unmarshal([]byte(data), &r))
	return r.attachment()
}

func encodeRecord(t *testing.T, a workload.Record) string {
	t.Helper()
	data, err := json.Marshal(recordOf(a))
	require.NoError(t, err)
	return string(data)
}

func TestStoredLists(t *testing.T) {
	// The keys are the lists, and the values are the forms in which release 0.9 stored them.
	for text, old := range map[string]string{
		"db:5432":         `{"allowTo":"db:5432"}`,
		"@internet":       `{"allowTo":"0.0.0.0:1/sctp","allowToFull":"@internet"}`,
		"@host:80/tcp,db": `{"allowTo":"[ff00::686f:7374]:80/tcp,db"}`,
		"@host,@internet": `{"allowTo":"ff00::686f:7374,0.0.0.0:1/sctp","allowToFull":"ff00::686f:7374,@internet"}`,
		"none,@refuse":    `{"allowTo":"none","allowToFull":"none,@refuse"}`,
		"all,@internet":   `{"allowTo":"all,0.0.0.0:1/sctp","allowToFull":"all,@internet"}`,
	} {
		list, err := allow.Parse(text)
		require.NoError(t, err)
		a := loadRecord(t, old)
		require.Equal(t, list, a.AllowTo)
		require.Nil(t, a.AllowFrom)

		a.AllowFrom = list
		require.Equal(t, a, loadRecord(t, encodeRecord(t, a)))

		// No old form may bring the list back after a change.
		a.AllowTo = new(allow.List)
		require.Equal(t, "none", loadRecord(t, encodeRecord(t, a)).AllowTo.String())
	}

	require.Equal(t, "db", loadRecord(t, `{"allowFrom":"db","allowFromFull":"db,@later"}`).AllowFrom.String())
}

func TestStoredIdentities(t *testing.T) {
	const mac = "02:00:00:00:00:01"
	labels := map[string]string{nodeext.LabelPodNamespace: "shop", nodeext.LabelPodName: "web", nodeext.LabelPodUID: "1"}
	dualStack := []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12"), netip.MustParsePrefix("fd00::1/64")}

	for old, want := range map[string]workload.Record{
		`{"mac":"` + mac + `"}`:      {Identity: workload.Identity{MAC: mac}, Adopted: true},
		`{"otherMAC":"` + mac + `"}`: {Identity: workload.Identity{MAC: mac}},

		`{"mac":"` + mac + `","pod":{"namespace":"shop","name":"web","uid":"1"}}`:  {Identity: workload.Identity{MAC: mac, Labels: labels}},
		`{"addresses":["10.32.0.1/12"],"dualStack":["10.32.0.1/12","fd00::1/64"]}`: {Identity: workload.Identity{Addresses: dualStack}},
	} {
		want.Phase = workload.Running
		require.Equal(t, want, loadRecord(t, old))
		require.Equal(t, want, loadRecord(t, encodeRecord(t, want)))
	}

	identified := workload.Record{Phase: workload.Running, Identity: workload.Identity{MAC: mac, Labels: labels}, Adopted: true}
	require.False(t, loadRecord(t, encodeRecord(t, identified)).Adopted)
}
