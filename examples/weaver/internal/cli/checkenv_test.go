package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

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
