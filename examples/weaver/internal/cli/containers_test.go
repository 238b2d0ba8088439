package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMistypedAddressIsNotAContainer(t *testing.T) {
	for _, arg := range []string{"10.32.0.256", "10.32.0.7/12", "10.32.7"} {
		_, err := weaver(t, "dns-add", arg, "--name", "db", "--http-addr", filepath.Join(t.TempDir(), "socket"))
		require.ErrorContains(t, err, "invalid IP address", arg)
	}
}
