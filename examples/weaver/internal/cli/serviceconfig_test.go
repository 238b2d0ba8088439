package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/install"
)

// TestServiceConfig translates command lines of "weaver install". It does not run the command, which
// would change this host.
func TestServiceConfig(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(core.PasswordVariable, "")
	const keyring = "# keyring\nnew\n# comment\nold\n"
	require.NoError(t, os.WriteFile("keyring", []byte(keyring), 0o600))
	const file = "--password-file=" + install.PasswordFile
	for line, want := range map[string]struct{ flags, password, err string }{
		"--password secret":                       {file + " --min-security=pake", "secret\n", ""},
		"--password secret --min-security=":       {file + " --min-security=pake", "secret\n", ""},
		"--password secret --min-security legacy": {file + " --min-security=legacy", "secret\n", ""},
		"--password-file keyring --expose=yes --plugin=no": {
			file + " --expose --min-security=pake --plugin=false", keyring, "",
		},
		"--min-security none --db-prefix data/ --import auto --resolv-conf ../r --overlays sleeve2,tcp": {
			"--db-prefix=DIR/data/ --import=auto --min-security=none --overlays=sleeve2 --overlays=tcp --resolv-conf=PARENT/r", "", "",
		},
		"--min-security none --db-prefix= --import=": {"--db-prefix= --import= --min-security=none", "", ""},
		"--plugin":                {err: "needs a password"},
		"--password=":             {err: "needs a password"},
		"--min-security legacy":   {err: "needs a password"},
		"--password-file missing": {err: "no such file"},
		"--password secret --tls": {err: "need --proxy"},
	} {
		f, err := parseLaunchFlags(strings.Fields(line))
		require.NoError(t, err, line)
		s, err := newServiceConfig(serviceConfig{}, givenOptions(f.FlagSet, nil))
		if want.err != "" {
			require.ErrorContains(t, err, want.err, line)
			continue
		}
		require.NoError(t, err, line)
		paths := strings.NewReplacer("DIR", dir, "PARENT", dir[:strings.LastIndex(dir, "/")])
		require.Equal(t, paths.Replace(want.flags), strings.Join(s.options.Words(), " "), line)
		require.Equal(t, want.password, s.password, line)
	}
}

func TestPathFlagsExist(t *testing.T) {
	for _, name := range pathFlags {
		require.NotNil(t, newLaunchFlags().Lookup(name), name)
	}
}
