package peer

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzKey(f *testing.F) {
	f.Add(" " + strings.Repeat("Ab", 32) + "\r\n")
	f.Add("abcd")
	f.Fuzz(func(t *testing.T, text string) {
		var k Key
		if k.UnmarshalText([]byte(text)) == nil {
			require.Equal(t, strings.ToLower(strings.TrimSpace(text)), k.String())
		}
	})
}
