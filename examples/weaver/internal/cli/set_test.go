package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

// TestEdit applies command lines of "weaver set" to settings files. It does not run the command, which
// would change this host.
func TestEdit(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(protection.LabVariable, "")
	t.Setenv(protection.PasswordVariable, "the user's variable has no effect")
	require.NoError(t, os.WriteFile("old", []byte(oldSecret+"\n"), 0o600))
	require.NoError(t, os.WriteFile("new", []byte(newSecret+"\n"), 0o600))
	require.NoError(t, os.WriteFile("yaml", []byte("password: "+oldSecret+"\npeers: [a]\n"), 0o600))

	const (
		installed = "WEAVER_FLAGS=--password-file=old --min-security=pake --plugin\nPEERS=a b\n"
		base      = "--password-file=old --min-security=pake --plugin"
		byHand    = "WEAVE_PASSWORD=" + oldSecret + "\nWEAVER_FLAGS=--port 7000\n"
		copied    = "--password-file=" + install.PasswordFile
	)
	for _, c := range []struct{ file, line, want, password, err string }{
		{file: installed, line: "--spoof-guard", want: base + " --spoof-guard a b", password: oldSecret},
		{file: installed, line: "--plugin=no", want: base + "=false a b", password: oldSecret},
		{file: installed, line: "--unset=--Plugin,expose", want: "--password-file=old --min-security=pake a b", password: oldSecret},
		{file: installed, line: "c B --remove-peer a", want: base + " b c", password: oldSecret},
		{file: installed, line: "--password-file new", want: copied + " --min-security=pake --plugin a b", password: newSecret},
		{file: installed, line: "--unset min-security", want: "--password-file=old --plugin a b", password: oldSecret},
		{file: installed, line: "--unset password-file --min-security none", want: "--min-security=none --plugin a b"},
		{file: byHand, line: "--expose", want: "--expose --port=7000", password: oldSecret},
		{file: byHand, line: "--password " + newSecret, want: copied + " --port=7000", password: newSecret},
		{file: byHand, line: "--password weak --allow-weak-password", want: copied + " --allow-weak-password --port=7000", password: "weak"},
		{file: "PEERS=a\n", line: "--min-security none", want: "--min-security=none a"},
		{file: "PEERS=a\nWEAVER_INSECURE=1\n", line: "--expose", want: "--expose a"},
		{file: "PEERS=a\n", line: "--password-file new", want: copied + " a", password: newSecret},
		{file: "WEAVER_FLAGS=--config yaml\n", line: "b", want: "--config=yaml a b", password: oldSecret},
		{file: byHand[:len(byHand)-1] + " --expse\n", line: "--unset expse", want: "--port=7000", password: oldSecret},
		{file: installed, line: "--remove-peer a:6783", want: base + " b", password: oldSecret},
		{file: installed, line: "--remove-peer c", want: base + " a b", password: oldSecret},

		{file: "WEAVER_FLAGS=--expse\n", line: "--plugin", err: "did you mean --expose?"},
		{file: "WEAVER_FLAGS=--pasword-file=old\n", line: "--unset pasword-file", err: "would have no password"},
		{file: installed, line: "expose", err: "did you mean --expose?"},
		{file: installed, line: "--unset plugn", err: `did you mean "plugin"?`},
		{file: installed, line: "--unset plugin --plugin", err: "contradict"},
		{file: "WEAVER_FLAGS=--config yaml\n", line: "--unset password", err: "the flag comes from yaml"},
		{file: installed, line: "--mtu 5", err: "MTU 5 is not between"},
		{file: installed, line: "--password=", err: "is empty"},
		{file: installed, line: "--unset password-file", err: "would have no password"},
		{file: installed, line: "--password weak", err: "guessable"},
		{file: "WEAVER_FLAGS=--db-prefix=\n", line: "--expose", err: "no password is set"},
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
		require.Equal(t, strings.HasPrefix(c.file, "WEAVE_PASSWORD") && c.password == oldSecret, next.file.Password != "", c.line)
	}
}
