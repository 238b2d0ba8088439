package store

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

func TestListsSurviveRollback(t *testing.T) {
	load := func(data []byte) workload.Record {
		var r attachmentRecord
		require.NoError(t, json.Unmarshal(data, &r))
		return r.attachment()
	}
	for text, narrow := range map[string]string{
		"db:5432":                       "db:5432",
		"@internet":                     "0.0.0.0:1/sctp",
		"@host:80/tcp,db":               "[ff00::686f:7374]:80/tcp,db",
		"@host,@internet":               "ff00::686f:7374,0.0.0.0:1/sctp",
		"none,@refuse":                  "none",
		"all,@internet":                 "all,0.0.0.0:1/sctp",
		"db,@internet:443,*:80,@refuse": "db,*:80,0.0.0.0:1/sctp",
	} {
		list, err := allow.Parse(text)
		require.NoError(t, err)
		data, err := json.Marshal(recordOf(workload.Record{Phase: workload.Running, Identity: workload.Identity{AllowFrom: list, AllowTo: list}}))
		require.NoError(t, err)
		require.Equal(t, workload.Record{Phase: workload.Running, Identity: workload.Identity{AllowFrom: list, AllowTo: list}}, load(data))

		require.NotContains(t, string(data), allow.Host)

		var released struct{ AllowFrom, AllowTo string }
		require.NoError(t, json.Unmarshal(data, &released))
		require.Equal(t, []string{narrow, narrow}, []string{released.AllowFrom, released.AllowTo})
	}
	require.Equal(t, "db", load([]byte(`{"allowTo":"db","allowToFull":"db,@later"}`)).AllowTo.String())
}
