package cli

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersion(t *testing.T) {
	for recorded, want := range map[string]string{"v1.2.3": "v1.2.3", "(devel)": "devel", "": "devel"} {
		require.Equal(t, want, moduleVersion(&debug.BuildInfo{Main: debug.Module{Version: recorded}}, true))
	}
	require.Equal(t, "devel", moduleVersion(nil, false))

	for _, arg := range []string{"version", "--version"} {
		out, err := weaver(t, arg)
		require.NoError(t, err)
		require.Equal(t, "weaver "+version+"\n", out)
	}
}
