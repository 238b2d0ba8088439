package cli

import (
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// configure returns the configuration that launch would run with.
func configure(t *testing.T, file string, args ...string) (c launch.Config, err error) {
	cmd := &cobra.Command{}
	f := addLaunchFlags(cmd.Flags())
	cmd.RunE = func(_ *cobra.Command, peers []string) (err error) {
		c, err = f.config(peers)
		return err
	}
	addConfigFlag(cmd, "")
	acceptYesAndNo(cmd.Flags())
	cmd.SetArgs(append(args, "--config", writeFile(t, file)))
	cmd.SetOut(io.Discard)
	cmd.SetErr(io.Discard)
	err = cmd.Execute()
	return c, err
}

func TestConfigFile(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "from the environment")
	const file = "\ufeff# cluster\r\npeers: [host2, host3]\r\nname: 10:00:00:00:00:01\r\npassword: 007\r\nmtu: 1300\r\nexpose: yes\r\n" +
		"ipalloc-range: \"\"\r\ntrusted-subnets:\r\n  - 10.0.0.0/8\r\n  - 192.168.0.0/16\r\n"
	c, err := configure(t, file)
	require.NoError(t, err)
	want, err := parseLaunch(strings.Fields("host2 host3 --name 10::1 --password 007 --mtu 1300 --expose --ipalloc-range= --trusted-subnets 10.0.0.0/8,192.168.0.0/16")...)
	require.NoError(t, err)
	c.Log, want.Log = nil, nil
	require.Equal(t, want, c)

	c, err = configure(t, file, "--expose=false", "--trusted-subnets", "172.16.0.0/12", "--password-file", writeFile(t, "other\n"), "host4")
	require.NoError(t, err)
	require.False(t, c.Expose)
	require.Equal(t, []netip.Prefix{netip.MustParsePrefix("172.16.0.0/12")}, c.TrustedSubnets)
	require.Equal(t, "other", string(c.Password))
	require.Equal(t, []string{"host4"}, c.Peers)
	require.Equal(t, 1300, c.MTU)

	_, err = configure(t, "# nothing yet\n")
	require.NoError(t, err)
}

var badConfigs = map[string]string{
	"":                                     "the file is empty",
	"\ufeff":                               "the file is empty",
	"\xff\xfe":                             "the file is empty",
	" \r\n":                                "the file is empty",
	"---\n":                                "must be YAML",
	"\x00\x00\x00\x00":                     "--config",
	"mtu: 1300\npassword-fi":               "invalid YAML",
	"mtu: 1300\npasword: x":                `line 2: unknown key "pasword"; did you mean "password"?`,
	"frobnicate: 1":                        `unknown key "frobnicate"`,
	"config: other.yaml":                   `unknown key "config"`,
	"mtu: 1\nmtu: 2":                       "already set on line 1",
	"mtu: large":                           `line 1: invalid argument "large"`,
	"mtu: [1, 2]":                          "single value",
	"expose: maybe":                        "must be true or false",
	"password:":                            "has no value",
	"password: #secret":                    "has no value",
	`password: ""`:                         "password is empty",
	"password: !secret word":               "quote values",
	"mtu: 1300\npassword: *secret":         "line 2: invalid YAML: unknown alias",
	"password: ! secret":                   "quote values",
	"password-file: !":                     "quote values",
	"password: &secret word":               "quote values",
	"password: a\npassword-file: b":        "cannot be combined",
	"dns: {ttl: 1}":                        "plain value or a list",
	"mtu: 1300\n---\npassword: x":          "single YAML document",
	"mtu = 1300":                           "must be YAML",
	"mtu:\u00a01300":                       "line 1 contains a no-break space",
	"min\u2011security: pake":              "line 1 contains a typographic dash",
	"nickname: a\u00a0# comment":           "hides the comment",
	"nickname: “a”":                        "--nickname: a typographic quote",
	"peers: a\u00a0--expose":               "hides the flag",
	"peers: [a, --expose]":                 "looks like a flag",
	"```yaml\nmtu: 1300\n```":              "Markdown fence on line 1",
	"peers: [a":                            "invalid YAML",
	"peers: " + strings.Repeat("[", 30000): "invalid YAML",
	strings.Repeat("#", maxConfigFile+1):   "too large",
}

func TestBadConfigFile(t *testing.T) {
	for file, want := range badConfigs {
		_, err := configure(t, file)
		require.ErrorContains(t, err, want, "%.40s", file)
		require.NotContains(t, err.Error(), "secret")
	}
	_, err := configure(t, "mtu: large", "--mtu", "1300")
	require.Error(t, err, "an overridden key is still checked")
}

func FuzzConfigFile(f *testing.F) {
	for file := range badConfigs {
		f.Add(file[:min(len(file), 100)])
	}
	f.Add("---\n")
	f.Add("peers: [a]\n? [x]\n: y\n")
	f.Fuzz(func(t *testing.T, file string) {
		flags := addLaunchFlags(pflag.NewFlagSet("", pflag.ContinueOnError))
		if _, err := applyConfig(flags.FlagSet, []byte(file)); err == nil && flags.Changed("password") {
			require.NotEmpty(t, flags.Lookup("password").Value.String())
		}
	})
}

func TestPasswordFile(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "from the environment")
	for file, want := range map[string]string{
		"secret": "secret", "secret\n\n": "secret", "\ufeffsecret\r\n": "secret", "\xff\xfea\x00b\x00\n\x00": "ab", " two words \n": " two words ",
	} {
		c, err := parseLaunch("--password-file", writeFile(t, file))
		require.NoError(t, err)
		require.Equal(t, want, string(c.Password))
	}
	for path, want := range map[string]string{
		"": "file name is empty", writeFile(t, " \n"): "is empty", t.TempDir(): "directory", filepath.Join(t.TempDir(), "none"): "no such file",
		writeFile(t, strings.Repeat("x", passwordfile.MaxSize+1)): "too large",
	} {
		_, err := parseLaunch("--password-file", path)
		require.ErrorContains(t, err, want)
	}
}
