package identityrecord

import (
	"crypto/ed25519"
	"testing"

	"github.com/stretchr/testify/require"
)

// Release 0.9 has this form in the state file of a node.
const stored = `{"name":"02:00:00:00:00:01","seed":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}`

func TestStoredForm(t *testing.T) {
	want := Identity{Name: 0x020000000001, Seed: make([]byte, ed25519.SeedSize)}
	require.Equal(t, stored, string(want.Encode()))

	id, err := Parse([]byte(stored))
	require.NoError(t, err)
	require.Equal(t, want, id)
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{stored, stored[:40], "null", "{}", `{"name":"02:00:00:00:00:01","seed":"AAAA"}`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		id, err := Parse(data)
		if err != nil {
			return
		}
		require.True(t, id.Name.IsValid())
		require.Contains(t, []int{0, ed25519.SeedSize}, len(id.Seed))
	})
}
