package weave

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/background"
)

// fake returns a command with these environment variables, for a daemon with the options of the test.
func fake(t *testing.T, variables map[string]string) *Command {
	return &Command{
		Service: background.Service{Name: "weave", Dir: t.TempDir()}, Host: Host{Bridge: "weave"},
		Supported: func(option string) bool { return !strings.Contains("bufsz pkt-debug proxy plugin", option) },
		getenv:    func(name string) string { return variables[name] },
	}
}

// TestLaunchOptions checks the translation of options of Weave Net to those of the daemon.
func TestLaunchOptions(t *testing.T) {
	for typed, tt := range map[string]struct {
		has, hasNot string
		variables   map[string]string
		ignored     []string
		password    string
	}{
		"":                                 {has: "--port=6783 --ipalloc-range=10.32.0.0/12 --weave-addr=127.0.0.1:6784 --status-addr=127.0.0.1:6782", hasNot: "--mtu --mode --plugin --proxy"},
		"--port 7000 -iprange 10.1.0.0/16": {has: "--port=7000 --ipalloc-range=10.1.0.0/16", hasNot: "--port=6783"},
		"--ipalloc-range=":                 {has: "--ipalloc-range="},
		"--password a|b 10.0.0.1":          {has: "10.0.0.1", hasNot: "a|b --password", password: "a|b"},
		"-password=a=b":                    {hasNot: "a=b", password: "a=b"},
		"--shortcut auto":                  {has: "--shortcut=auto", hasNot: "auto"},
		"10.0.0.1 --shortcut off":          {has: "--shortcut=off 10.0.0.1", hasNot: "off"},
		"--no-fastdp":                      {has: "--mode=bridge --no-tap --mtu=65535"},
		"--no-fastdp --mtu 1400":           {has: "--mode=bridge --mtu=1400", hasNot: "--mtu=65535"},
		"--no-fastdp=false":                {hasNot: "--mode=bridge --mtu=65535"},
		"--resume=FALSE 10.0.0.3":          {has: "--resume=FALSE 10.0.0.3"},
		"10.0.0.2":                         {has: "--mode=fastdp --mtu=1300 --port=6800 --weave-addr=127.0.0.1:7 10.0.0.2", variables: map[string]string{"WEAVE_NO_BRIDGED_FASTDP": "1", "WEAVE_MTU": "1300", "WEAVE_PORT": "6800", "WEAVE_HTTP_ADDR": "127.0.0.1:7"}},
		"--bufsz 8 --pkt-debug host:6783":  {has: "host:6783", hasNot: "--bufsz 8 --pkt-debug", ignored: []string{"bufsz", "pkt-debug"}},
		"--http-addr=127.0.0.1:9 --name ::1 --no-discovery": {has: "--weave-addr=127.0.0.1:9 --name=::1 --no-discovery", hasNot: "--weave-addr=127.0.0.1:6784"},
	} {
		words := strings.Fields(typed)
		for i := range words {
			words[i] = strings.ReplaceAll(words[i], "|", " ")
		}
		c := fake(t, tt.variables)
		o, err := parseLaunch(words, c.Supported)
		require.NoError(t, err, typed)
		args := c.daemonArgs(o)
		for _, want := range strings.Fields(tt.has) {
			require.Contains(t, args, want, typed)
		}
		for _, not := range strings.Fields(tt.hasNot) {
			for _, arg := range args {
				require.False(t, arg == not || strings.HasPrefix(arg, not+"="), "%s: %s", typed, arg)
			}
		}
		require.Equal(t, tt.ignored, o.ignored, typed)
		require.Equal(t, strings.ReplaceAll(tt.password, "|", " "), o.password, typed)
	}
	_, err := parseLaunch([]string{"--port"}, func(string) bool { return true })
	require.ErrorContains(t, err, "--port needs a value")
	_, err = parseLaunch([]string{"--resume", "10.0.0.3"}, func(string) bool { return true })
	require.ErrorContains(t, err, "--resume")
}

// FuzzLaunchOptions checks that no argument is lost, and that a password is never an argument of the daemon.
func FuzzLaunchOptions(f *testing.F) {
	f.Add("--password\x00secret\x00--mtu=5\x00peer")
	f.Add("-H\x00unix:///a\x00--\x00-=\x00=")
	f.Fuzz(func(t *testing.T, text string) {
		args := strings.Split(text, "\x00")
		o, err := parseLaunch(append([]string{"--password=a secret"}, args...), func(name string) bool { return name != "bufsz" })
		if err != nil {
			return
		}
		for _, arg := range append(o.args, o.peers...) {
			if strings.Contains(arg, "a secret") && !strings.Contains(text, "a secret") {
				t.Fatalf("%q shows the password", arg)
			}
		}
		for _, arg := range args {
			if arg != "" && !strings.HasPrefix(arg, "-") && !strings.Contains(strings.Join(append(append(o.args, o.peers...), o.ignored...), "\x00"), arg) &&
				o.password != arg && o.port != arg && o.subnets != arg && len(o.ignored) == 0 && !repeated(args) {
				t.Fatalf("%q is lost", arg)
			}
		}
	})
}

// repeated reports whether an option occurs twice, of which the last counts.
func repeated(args []string) bool {
	seen := map[string]bool{}
	for _, arg := range args {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && seen[name] {
			return true
		}
		seen[name] = true
	}
	return false
}

// TestRemoveFiles checks that a reset removes the data of the daemon, but not the program that containers of the proxy have mounted.
func TestRemoveFiles(t *testing.T) {
	c := fake(t, nil)
	for _, name := range []string{"weaver.db", "ipam.db", "ipam6.db", "names.cache", "policies.json", "w"} {
		require.NoError(t, os.WriteFile(filepath.Join(c.Service.Dir, name), nil, 0o600))
	}
	for range 2 {
		require.NoError(t, c.removeFiles())
	}
	left, err := filepath.Glob(filepath.Join(c.Service.Dir, "*"))
	require.NoError(t, err)
	require.Equal(t, []string{filepath.Join(c.Service.Dir, "w")}, left)
}

// TestInstallCNI checks that an existing configuration stays, but not an empty one, and that none is written for a runtime that is not there.
func TestInstallCNI(t *testing.T) {
	plugins, configs := filepath.Join(t.TempDir(), "bin"), t.TempDir()
	require.NoError(t, installCNI(plugins, filepath.Join(configs, "none"), "/run/weaver.sock"))
	require.NoDirExists(t, filepath.Join(configs, "none"))
	require.NoError(t, os.WriteFile(filepath.Join(configs, "10-weave.conflist"), nil, 0o644))
	for range 2 {
		require.NoError(t, installCNI(plugins, configs, "/run/weaver.sock"))
		text, err := os.ReadFile(filepath.Join(configs, "10-weave.conflist"))
		require.NoError(t, err)
		require.Contains(t, string(text), `"type": "weave-net"`)
		require.NoError(t, os.WriteFile(filepath.Join(configs, "10-weave.conflist"), append(text, '\n'), 0o644))
	}
	target, err := os.Readlink(filepath.Join(plugins, "weave-net"))
	require.NoError(t, err)
	require.FileExists(t, target)
}

func TestMistypedPasswordOptionIsRejected(t *testing.T) {
	for _, option := range []string{"--passwd", "--pasword=x", "--Password=x"} {
		_, err := parseLaunch([]string{option}, func(string) bool { return false })
		require.ErrorContains(t, err, "did you mean --password?")
	}
}

func TestReachableAddress(t *testing.T) {
	for _, tt := range [][3]string{
		{"tcp://[::]:12375", "tcp://host1:2375", "tcp://host1:12375"},
		{"tcp://0.0.0.0:12375", "host1:2375", "tcp://host1:12375"},
		{"tcp://0.0.0.0:12375", "unix:///run/docker.sock", "tcp://127.0.0.1:12375"},
		{"tcp://[::]:12375", "", "tcp://127.0.0.1:12375"},
		{"tcp://10.0.0.1:12375", "tcp://host1:2375", "tcp://10.0.0.1:12375"},
	} {
		require.Equal(t, tt[2], reachableAddress(tt[0], tt[1]))
	}
}

func TestIgnoredTLSIsAnError(t *testing.T) {
	for _, option := range []string{"--tls", "--TLS", "--tlsverify", "--tls-cert=x"} {
		_, err := parseLaunch([]string{option}, func(string) bool { return false })
		require.Error(t, err, option)
	}
	t.Setenv("DOCKER_CLIENT_ARGS", "--tlsverify -H tcp://192.0.2.1:2376")
	_, err := New("", nil, nil)
	require.ErrorContains(t, err, "DOCKER_CLIENT_ARGS")
}
