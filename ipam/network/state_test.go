package network

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzState(f *testing.F) {
	f.Add([]byte(`{"networks":{"0123456789ab":{"id":"0123456789ab","name":"shop","subnet":"10.39.255.0/24"}},"removed":{"ba9876543210":true}}`))
	f.Add([]byte(`{"networks":{"x":{"id":"x","name":"-","subnet":"::/0"}}}`))
	f.Add([]byte(`{"offers":[{"prefix":"192.168.7.0/24","via":"10.32.0.1/12","term":2},{"prefix":"192.168.7.1/24"}]}`))
	f.Add([]byte(`{"horizon":{"series":5,"number":-1},"progress":{"latest":{"series":5,"number":9},"quiet":999},"mark":{"id":"x","time":1}}`))
	f.Add([]byte(`{"removed":{"ba9876543210":true},"unproven":["ba9876543210"],"forgotten":5,"absences":[{"subnet":"10.32.9.0/24","peers":["00:00:00:00:00:02"]}]}`))
	f.Add([]byte(`{"self":"02:00:00:00:00:01","former":[{"name":"02:00:00:00:00:02","routeLog":{"disk":"A"}}]}`))
	f.Add([]byte(`{"routeLog":{"disk":"A","since":3,"changes":[{"prefix":"192.168.7.0/24","time":5,"removed":true},{"time":-1}]}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = new(state).restoreArchive([][]byte{data}) // it must not panic
		s, err := decodeState(data)
		if err != nil {
			return
		}
		for id, n := range s.Networks {
			require.NoError(t, n.check())
			require.False(t, s.Removed.all[id])
		}
		encoded, err := json.Marshal(s)
		require.NoError(t, err)
		again, err := decodeState(encoded)
		require.NoError(t, err)
		require.Equal(t, s, again)
	})
}

func FuzzQualify(f *testing.F) {
	for _, name := range []string{"db", "db.", "DB.Weave.Local.", "db.shop.weave.local", "shop", "example.com", "İ.weave.local"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		n := Network{Name: "shop"}
		full := n.Qualify(name, "weave.local.")
		require.Equal(t, full, n.Qualify(full, "weave.local."))
		if lower := strings.ToLower(full); strings.HasSuffix(lower, ".weave.local.") {
			require.True(t, strings.HasSuffix(lower, ".shop.weave.local."), full)
		}
	})
}
