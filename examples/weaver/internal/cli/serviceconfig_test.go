package cli

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/mesh/peer"
)

// These passwords are not guessable.
const (
	oldSecret = "k7Qm2ZxW9cVb4NpL6tRy8HsD"
	newSecret = "Zr4Tq8Lm1Xv6Bn3Kc9Wd2Hs7"
)

var enabledService = install.Service{State: systemdunit.State{File: "weaver.service", Enabled: true}}

// installedAs returns the beginning of a change on a host with the given settings file.
func installedAs(text string, dropIns ...string) *serviceChange {
	old := merge(sources{file: systemd.ParseSettings(text), dropIns: dropIns})
	return &serviceChange{service: enabledService, old: old}
}

// chooseInstall applies a command line of "weaver install" to a change.
func chooseInstall(t *testing.T, c *serviceChange, args ...string) error {
	t.Setenv(protection.LabVariable, "")
	return chooseInEnvironment(t, c, args...)
}

// chooseInEnvironment is like chooseInstall, but leaves the variable for test labs as it is.
func chooseInEnvironment(t *testing.T, c *serviceChange, args ...string) error {
	cmd := newInstall()
	acceptYesAndNo(cmd.Flags())
	require.NoError(t, cmd.ParseFlags(args))

	i, err := installationOf(cmd, cmd.Flags().Args())
	if err != nil {
		return err
	}
	return i.choose(c)
}

// TestServiceConfig translates command lines of "weaver install". It does not run the command, which
// would change this host.
func TestServiceConfig(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(protection.PasswordVariable, "")
	const keyring = "# keyring\n" + newSecret + "\n# comment\n" + oldSecret + "\n"
	require.NoError(t, os.WriteFile("keyring", []byte(keyring), 0o600))
	const file = "--password-file=" + install.PasswordFile
	for line, want := range map[string]struct{ flags, password, err string }{
		"--password " + oldSecret:                       {file, oldSecret + "\n", ""},
		"--min-security legacy --password " + oldSecret: {file + " --min-security=legacy", oldSecret + "\n", ""},
		"--password secret --allow-weak-password":       {file + " --allow-weak-password", "secret\n", ""},
		"--password secret --db-prefix= --import=":      {err: "guessable"},
		"--password-file keyring --expose=yes --plugin=no": {
			file + " --expose --plugin=false", keyring, "",
		},
		"--min-security none --db-prefix data/ --import auto --resolv-conf ../r --overlays sleeve2,tcp": {
			"--db-prefix=DIR/data/ --import=auto --min-security=none --overlays=sleeve2 --overlays=tcp --resolv-conf=PARENT/r", "", "",
		},
		"--min-security none --db-prefix= --import=": {"--db-prefix= --import= --min-security=none", "", ""},
		"--db-prefix= --plugin":                      {err: "no password is set"},
		"--db-prefix= --password=":                   {err: "no password is set"},
		"--db-prefix= --min-security legacy":         {err: "no password is set"},
		"--password-file missing":                    {err: "no such file"},
		"--password secret --tls":                    {err: "need --proxy"},

		"--min-security none --http-addr 127.0.0.1:7000":    {err: "--allow-tcp-control"},
		"--min-security none --proxy -H tcp://0.0.0.0:2375": {err: "--allow-open-proxy"},
	} {
		var c serviceChange
		err := chooseInstall(t, &c, strings.Fields(line)...)
		s := c.next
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

func TestOrigins(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	yaml := writeFile(t, "mtu: 1300\nnickname: yaml\npeers: [a]\n")

	c := installedAs("WEAVER_FLAGS=--nickname file --config "+yaml, "WEAVE_PASSWORD=hunter2")
	require.NoError(t, c.old.invalid)
	require.Equal(t, "file", c.old.daemon.Nickname)
	require.Equal(t, map[string]origin{
		"config": fromSettings, "nickname": fromSettings, "mtu": origin(yaml), "peers": origin(yaml), "password": fromDropIn,
	}, c.old.origins)

	c = installedAs("WEAVE_PASSWORD=file\nPEERS=b", "WEAVE_PASSWORD=hunter2")
	require.Equal(t, "file", string(c.old.daemon.Password))
	require.Equal(t, map[string]origin{"peers": fromSettings, "password": fromSettings}, c.old.origins)

	t.Setenv(protection.PasswordVariable, newSecret)
	require.NoError(t, chooseInstall(t, c, "--config", yaml, "--nickname", "typed"))
	require.Equal(t, "typed", c.next.daemon.Nickname)
	require.Equal(t, map[string]origin{
		"nickname": fromCommandLine, "mtu": origin(yaml), "peers": origin(yaml), "password-file": fromEnvironment,
	}, c.next.origins)
}

func TestSpellingDoesNotMatter(t *testing.T) {
	old := installedAs("WEAVER_FLAGS=--expose --overlays sleeve2,tcp --ipalloc-grace=1m --name 10::1 --log-level warn\nPEERS=a b").old
	respelled := installedAs("WEAVER_FLAGS=--name=10:00:00:00:00:01 --overlays=sleeve2 --overlays=tcp --plugin=no --port 6783 " +
		"--expose=yes --log-level WARNING --ipalloc-grace 60s\nPEERS=B:6783,a").old

	require.True(t, old.sameDaemon(respelled))
	require.False(t, old.sameDaemon(old.with(layer{setsPeers: true})))

	unnamed := old.with(layer{unset: []string{"name"}})
	require.True(t, old.runsAs(unnamed), "the daemon remembers its name")
	require.False(t, unnamed.runsAs(old))
}

// TestEveryFlagIsCompared guards against two faults that a new flag could bring. If its field cannot be
// compared, each command would restart the daemon. If it has no field, no command would.
func TestEveryFlagIsCompared(t *testing.T) {
	values := []string{
		"true", "2", "1300", "2m", "192.0.2.1", "127.0.0.1:7000", "10.48.0.0/16", "10.32.1.0/24", "10::1", "9mbit", "debug", "bridge",
		"sleeve2", "off", "none", "observer", "tcp://127.0.0.1:2375", writeFile(t, "secret\n"), "other", peer.Key{1}.String(),
	}

	// The proxy's flags and some others need another flag.
	const base = "WEAVER_FLAGS=--proxy --listen=tcp://127.0.0.1:1 --allow-open-proxy --expose --tls"
	newLaunchFlags().VisitAll(func(flag *pflag.Flag) {
		without := installedAs(base).old.with(layer{unset: []string{flag.Name}})
		without.invalid = nil

		for _, value := range values {
			change := layer{options: oneFlag(flag.Name, value)}
			with := installedAs(base).old.with(change)
			if with.invalid != nil {
				continue
			}

			require.True(t, with.sameDaemon(installedAs(base).old.with(change)), "--%s=%s", flag.Name, value)
			if !with.sameDaemon(without) {
				return
			}
		}
		t.Errorf("no value of --%s makes a difference", flag.Name)
	})
}

// TestShownSettingsChangeNothing passes both outputs of "weaver set" to "weaver install --config".
func TestShownSettingsChangeNothing(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	password := writeFile(t, oldSecret+"\n")
	yaml := writeFile(t, "password: "+oldSecret+"\nmin-security: pake\nexpose: true\npeers: [a]\n")

	for _, c := range []*serviceChange{
		installedAs("WEAVER_FLAGS=--password-file " + password + " --min-security pake --plugin=no\nPEERS=a [fd00::1]:7000 null yes"),
		installedAs(`WEAVER_FLAGS="--min-security none --nickname 'a: #\\'b\" ü --c' --overlays sleeve2,tcp --import= --db-prefix data/"`),
		installedAs("WEAVE_PASSWORD=" + oldSecret + "\nPEERS=a"),
		installedAs("WEAVER_FLAGS=--password " + oldSecret + " --expose"),
		installedAs("WEAVER_FLAGS=--config " + yaml),
		installedAs("PEERS=a", "WEAVE_PASSWORD="+oldSecret),
		installedAs("WEAVER_FLAGS=--replace-weave-net --password " + oldSecret),
	} {
		require.NoError(t, c.old.invalid)

		var asYAML, asJSON bytes.Buffer
		require.NoError(t, c.old.writeYAML(&asYAML))
		require.NoError(t, json.NewEncoder(&asJSON).Encode(c.old.shown()))

		for _, text := range []string{asYAML.String(), asJSON.String()} {
			require.NotContains(t, text, oldSecret)
			require.NoError(t, chooseInstall(t, c, "--config", writeFile(t, text)), text)

			files, err := c.desiredFiles()
			require.NoError(t, err)
			require.Empty(t, files, text)
			require.True(t, c.old.runsAs(c.next), text)
		}
	}
}

var badShownSettings = map[string]string{
	"flags: [--min-security=none]\npassword: true":      "need a password",
	"flags: [--min-security=none, --password=(hidden)]": "need a password",
	"flags: []\npassword: hunter2":                      "true or false",
	"flags: []\nmtu: 1300":                              `unknown key "mtu"`,
	"flags: []\npeers:":                                 "peers must be a list",
	"flags: []\nflags: []":                              "already defined",
	"flags: [--expose --ipv6]":                          "an item of its own",
	"flags:\n- --nickname=a\n  - --expose":              "an item of its own",
	"flags: [–expose]":                                  "typographic dash",
	"flags: [--expse]":                                  "did you mean --expose?",
	"flags: [--password-file=a]\npasswordFile: b":       "passwordFile differs",
}

func TestBadShownSettings(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	for text, want := range badShownSettings {
		err := chooseInstall(t, new(serviceChange), "--config", writeFile(t, text))
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

// FuzzShownSettings checks that no file makes the parser panic, and that any flag survives being printed.
func FuzzShownSettings(f *testing.F) {
	for text := range badShownSettings {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_ = new(installation).parseConfig([]byte(text))

		if utf8.ValidString(text) {
			root, err := parseMapping([]byte("flags:\n  - " + yamlScalar(text) + "  # comment"))
			require.NoError(t, err)
			require.Equal(t, text, root.Content[1].Content[0].Value)
		}
	})
}
