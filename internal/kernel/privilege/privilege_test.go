package privilege

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHintAppearsOnce(t *testing.T) {
	err := Wrap(Wrap(os.ErrPermission, "inner"), "outer")
	require.ErrorIs(t, err, os.ErrPermission)
	require.EqualError(t, err, "outer: inner: permission denied"+hint)

	require.EqualError(t, Wrap(os.ErrExist, "create"), "create: file already exists")
	require.NoError(t, Wrap(nil, "create"))
}
