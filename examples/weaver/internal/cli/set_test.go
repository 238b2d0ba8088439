package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
)

// TestEdit applies command lines of "weaver set" to settings files. It does not run the command, which
// would change this host.
func TestEdit(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(core.PasswordVariable, "the user's variable has no effect")
	require.NoError(t, os.WriteFile("old", []byte("old\n"), 0o600))
	require.NoError(t, os.WriteFile("new", []byte("new\n"), 0o600))
	require.NoError(t, os.WriteFile("yaml", []byte("password: old\npeers: [a]\n"), 0o600))

	const (
		installed = "WEAVER_FLAGS=--password-file=old --min-security=pake --plugin\nPEERS=a b\n"
		base      = "--password-file=old --min-security=pake --plugin"
		byHand    = "WEAVE_PASSWORD=old\nWEAVER_FLAGS=--port 7000\n"
		copied    = "--password-file=" + install.PasswordFile
	)
	for _, c := range []struct{ file, line, want, password, err string }{
		{file: installed, line: "--spoof-guard", want: base + " --spoof-guard a b", password: "old"},
		{file: installed, line: "--plugin=no", want: base + "=false a b", password: "old"},
		{file: installed, line: "--unset=--Plugin,expose", want: "--password-file=old --min-security=pake a b", password: "old"},
		{file: installed, line: "c B --remove-peer a", want: base + " b c", password: "old"},
		{file: installed, line: "--password-file new", want: copied + " --min-security=pake --plugin a b", password: "new"},
		{file: installed, line: "--unset min-security", want: base + " a b", password: "old"},
		{file: installed, line: "--unset password-file --min-security none", want: "--min-security=none --plugin a b"},
		{file: byHand, line: "--expose", want: "--expose --port=7000", password: "old"},
		{file: byHand, line: "--password new", want: copied + " --port=7000", password: "new"},
		{file: "PEERS=a\n", line: "--expose", want: "--expose a"},
		{file: "PEERS=a\n", line: "--password-file new", want: copied + " --min-security=pake a", password: "new"},
		{file: "WEAVER_FLAGS=--config yaml\n", line: "b", want: "--config=yaml a b", password: "old"},
		{file: byHand[:len(byHand)-1] + " --expse\n", line: "--unset expse", want: "--port=7000", password: "old"},
		{file: installed, line: "--remove-peer a:6783", want: base + " b", password: "old"},
		{file: installed, line: "--remove-peer c", want: base + " a b", password: "old"},

		{file: "WEAVER_FLAGS=--expse\n", line: "--plugin", err: "did you mean --expose?"},
		{file: "WEAVER_FLAGS=--pasword-file=old\n", line: "--unset pasword-file", err: "would have no password"},
		{file: installed, line: "expose", err: "did you mean --expose?"},
		{file: installed, line: "--unset plugn", err: `did you mean "plugin"?`},
		{file: installed, line: "--unset plugin --plugin", err: "contradict"},
		{file: "WEAVER_FLAGS=--config yaml\n", line: "--unset password", err: "the flag comes from yaml"},
		{file: installed, line: "--mtu 5", err: "MTU 5 is not between"},
		{file: installed, line: "--password=", err: "is empty"},
		{file: installed, line: "--unset password-file", err: "requires a password"},
		{file: byHand, line: "--unset password", err: "would have no password"},
	} {
		require.NoError(t, os.WriteFile("settings", []byte(c.file), 0o600))
		file, err := systemd.ReadSettings("settings")
		require.NoError(t, err)
		change := serviceChange{out: t.Output(), service: enabledService, old: merge(sources{file: file})}

		cmd := newSet()
		acceptYesAndNo(cmd.Flags())
		require.NoError(t, cmd.ParseFlags(strings.Fields(c.line)))

		e, err := editOf(cmd.Flags(), cmd.Flags().Args())
		require.NoError(t, err, c.line)

		err = e.choose(&change)
		next := change.next
		if c.err != "" {
			require.ErrorContains(t, err, c.err, c.line)
			continue
		}
		require.NoError(t, err, c.line)

		require.Equal(t, c.want, strings.Join(append(next.options.Words(), next.options.Peers...), " "), c.line)
		require.Equal(t, c.password, string(next.daemon.Password), c.line)
		require.Equal(t, strings.HasPrefix(c.file, "WEAVE_PASSWORD") && c.password == "old", next.file.Password != "", c.line)
	}
}
