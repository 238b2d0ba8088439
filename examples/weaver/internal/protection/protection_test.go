package protection

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

func TestCheckPasswords(t *testing.T) {
	good := rand.Text()
	for _, tt := range []struct {
		name      string
		passwords []string
		flag      string
		variable  string
		want      error
	}{
		{name: "good", passwords: []string{good}},
		{name: "missing", want: ErrNoPassword},
		{name: "missing, none", flag: "--min-security= None"},
		{name: "missing, legacy", flag: "--min-security=legacy", want: ErrNoPassword},
		{name: "missing, weak allowed", flag: "--allow-weak-password", want: ErrNoPassword},
		{name: "missing, lab", variable: "WEAVER_INSECURE=1"},
		{name: "missing, lab turned off", variable: "WEAVER_INSECURE=0", want: ErrNoPassword},
		{name: "missing, lab, pake", flag: "--min-security=pake", variable: "WEAVER_INSECURE=1", want: ErrNoPassword},
		{name: "short", passwords: []string{"x"}, want: ErrGuessable},
		{name: "placeholder", passwords: []string{"${WEAVE_PASSWORD}"}, want: ErrGuessable},
		{name: "second is short", passwords: []string{good, "x"}, want: ErrGuessable},
		{name: "short, none", passwords: []string{"x"}, flag: "--min-security=none", want: ErrGuessable},
		{name: "short, allowed", passwords: []string{"x"}, flag: "--allow-weak-password"},
		{name: "short, lab", passwords: []string{"x"}, variable: "WEAVER_INSECURE=1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var a Admission
			flags := &userinput.FlagSet{FlagSet: pflag.NewFlagSet("", pflag.ContinueOnError), Env: []string{tt.variable}}
			a.AddFlags(flags)
			require.NoError(t, flags.Parse([]string{tt.flag}))
			require.NoError(t, flags.Read())

			var passwords [][]byte
			for _, p := range tt.passwords {
				passwords = append(passwords, []byte(p))
			}
			require.ErrorIs(t, a.CheckPasswords(passwords), tt.want)
		})
	}
}

func TestExposure(t *testing.T) {
	dir, err := os.MkdirTemp("", "") // t.TempDir has a private parent
	require.NoError(t, err)
	defer os.RemoveAll(dir)

	file, link := filepath.Join(dir, "password"), filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	require.NoError(t, os.Chmod(file, 0o644))
	require.NoError(t, Exposure(file), "the directory is private")

	require.NoError(t, os.Chmod(dir, 0o711))
	if !hasOwnPermissions(file) || !isPublic(file) {
		require.NotEqual(t, "/tmp", os.TempDir())
		t.Skip("the directory for temporary files is private")
	}
	require.NoError(t, os.Symlink(file, link))
	require.ErrorContains(t, Admission{}.CheckFile(link), "chmod 600")
	require.NoError(t, Admission{AllowWeakPassword: true}.CheckFile(file))

	require.NoError(t, os.Chmod(file, 0o622))
	require.Error(t, Exposure(file))

	require.NoError(t, os.Chmod(file, 0o640))
	require.NoError(t, Exposure(file))
	require.NoError(t, Exposure(os.DevNull))
}
