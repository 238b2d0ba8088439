package nameservice

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzManualName(f *testing.F) {
	f.Add([]byte(`{"record":{"Name":"db.weave.local","Owner":"weave:extern","Addr":"192.0.2.1"},"version":7}`))
	f.Add([]byte(`{"record":{"Owner":"weave:extern"},"version":7,"removed":true}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		name, valid := decodeManualName(data)
		if !valid {
			return
		}
		require.NotEmpty(t, name.Record.Name, "its removal would match all names")

		encoded, err := json.Marshal(name)
		require.NoError(t, err)
		again, _ := decodeManualName(encoded)
		require.Equal(t, name, again)
	})
}
