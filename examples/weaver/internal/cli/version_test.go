package cli

import (
	"bytes"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestVersion(t *testing.T) {
	for recorded, want := range map[string]string{"v1.2.3": "v1.2.3", "(devel)": "devel", "": "devel"} {
		require.Equal(t, want, moduleVersion(&debug.BuildInfo{Main: debug.Module{Version: recorded}}, true))
	}
	require.Equal(t, "devel", moduleVersion(nil, false))

	var out bytes.Buffer
	cmd := newRoot()
	cmd.SetArgs([]string{"version"})
	cmd.SetOut(&out)
	require.NoError(t, cmd.Execute())
	require.Equal(t, "weaver "+version+"\n", out.String())
}

// TestHelp asks every command for its help, which must not run it.
func TestHelp(t *testing.T) {
	var ask func(cmd *cobra.Command)
	ask = func(cmd *cobra.Command) {
		path := strings.Fields(cmd.CommandPath())[1:]
		var out bytes.Buffer
		root := newRoot()
		root.SetArgs(append(path, "--help"))
		root.SetOut(&out)
		require.NoError(t, root.Execute(), path)
		require.Contains(t, out.String(), "Usage:\n", path)
		cmd.Flags().VisitAll(func(f *pflag.Flag) { // pflag takes what stands in backquotes for the name of the value
			require.NotContains(t, f.Usage, "`", "%s --%s", path, f.Name)
		})
		for _, sub := range cmd.Commands() {
			ask(sub)
		}
	}
	ask(newRoot())
}
