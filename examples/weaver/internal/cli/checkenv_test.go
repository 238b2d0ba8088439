package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

func TestCheckEnvRefusesUnsafeSettings(t *testing.T) {
	t.Setenv(protection.LabVariable, "1") // systemd would not pass it on

	for text, want := range map[string]string{
		"PEERS=a":                            "no password is set",
		"WEAVER_FLAGS=--min-security legacy": "no password is set",
		"WEAVE_PASSWORD=x\nWEAVER_FLAGS=--http-addr 127.0.0.1:7000":      "--allow-tcp-control",
		"WEAVE_PASSWORD=x\nWEAVER_FLAGS=--proxy -H tcp://127.0.0.1:2375": "--allow-open-proxy",
		"WEAVER_INSECURE=1":                       "",
		"WEAVER_FLAGS=--min-security none":        "",
		"WEAVER_FLAGS=--password-file /elsewhere": "",
		"WEAVER_FLAGS=--config /elsewhere":        "",
		"WEAVE_PASSWORD=x\nWEAVER_FLAGS=--mtu 5":  "MTU 5",
	} {
		cmd := newCheckEnv()
		err := cmd.RunE(cmd, []string{writeFile(t, text+"\n")})
		if want == "" {
			require.NoError(t, err, text)
		} else {
			require.ErrorContains(t, err, want, text)
		}
	}
}

// A whole cluster may use such a password, so it must not keep the service from starting.
func TestCheckEnvWarnsAboutCommentInPassword(t *testing.T) {
	for text, want := range map[string]string{
		"WEAVE_PASSWORD=hunter#2\nPEERS=a\n":  "",
		"WEAVE_PASSWORD=hunter2 # from May\n": "warning: the password has a comment at its end, which is part of the password\n",
	} {
		var printed strings.Builder
		cmd := newCheckEnv()
		cmd.SetArgs([]string{writeFile(t, text)})
		cmd.SetErr(&printed)

		require.NoError(t, cmd.Execute())
		require.Equal(t, want, printed.String())
	}
}
