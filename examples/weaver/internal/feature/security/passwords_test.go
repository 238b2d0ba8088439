package security

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh"
)

// following returns passwords for a file behind a symbolic link, and a function that writes the file.
func following(t *testing.T) (p *passwords, write func(string)) {
	dir := t.TempDir()
	f := passwordfile.File{Path: filepath.Join(dir, "link")}
	write = func(text string) { require.NoError(t, os.WriteFile(filepath.Join(dir, "file"), []byte(text), 0o600)) }
	write("old\n")
	require.NoError(t, os.Symlink("file", f.Path))
	c, err := f.Read()
	require.NoError(t, err)
	r, err := mesh.New(mesh.Config{Name: 1, Passwords: c.Keyring(), AllowWeakPassword: true})
	require.NoError(t, err)
	return newPasswords(r, f, c, false, slog.New(slog.DiscardHandler)), write
}

func TestFollowingTheFile(t *testing.T) {
	p, write := following(t)
	for _, step := range []struct {
		text    string
		polls   int
		first   string
		problem string
	}{
		{"", 5, "old", "is empty"},
		{"# keyring\nn", readsUnterminated - 1, "old", "is empty"},
		{"# keyring\nnew\n", 1, "old", "is empty"},
		{"# keyring\nnew\nold\n", 2, "new", ""},
		{"# from puppet\nnewer\n", 5, "new", `add the first line "# keyring"`},
		{"newer", readsUnterminated, "newer", ""},
	} {
		write(step.text)
		for range step.polls {
			p.poll()
		}
		require.Equal(t, step.first, string(p.Router.Passwords()[0]), step.text)
		require.Contains(t, p.trouble, step.problem)
		require.Equal(t, step.problem == "", p.trouble == "")
	}
}

func TestRotationWritesTheFile(t *testing.T) {
	p, _ := following(t)
	require.NoError(t, p.checkStorage())
	beside := filepath.Join(filepath.Dir(p.file.Path), "file.new")
	require.NoError(t, os.WriteFile(beside, []byte("new\n"), 0o600))
	for want, ring := range map[string][]string{"# keyring\nold\nnew\n": {"old", "new"}, "new\n": {"new"}} {
		require.NoError(t, p.SetPasswords(passwordfile.Bytes(ring)...))
		text, err := os.ReadFile(filepath.Join(filepath.Dir(p.file.Path), "file"))
		require.NoError(t, err)
		require.Equal(t, want, string(text))
		require.Equal(t, passwordfile.Bytes(ring), p.Passwords())
		require.Equal(t, passwordfile.Bytes(ring), p.Router.Passwords()[:len(ring)])
	}
	require.FileExists(t, beside, "the operator needs it to run the command again")
	p.file.Secret = true
	require.ErrorContains(t, p.SetPasswords([]byte("x")), "edit the Secret")
	require.ErrorContains(t, newPasswords(p.Router, passwordfile.File{}, passwordfile.Contents{}, false, p.log).checkStorage(), "--password-file")
}

func TestGuessablePasswordsAreReported(t *testing.T) {
	const random = "k8Tz0qLw5RbN3vXe7HcJ1mYd"
	p, write := following(t)
	var log strings.Builder
	p.log = slog.New(slog.NewTextHandler(&log, nil))
	require.Len(t, p.gaps(), 1)
	change := func(text string) {
		write(text)
		p.poll()
		p.poll()
	}
	change("# keyring\n# new\n" + random + "\nhunter2\n")
	require.Len(t, p.gaps(), 1)
	require.Contains(t, p.gaps()[0].Text, "password 2 of 2 is guessable")
	require.True(t, p.gaps()[0].Mistake)
	require.Contains(t, log.String(), "password 2 of 2 is guessable")
	require.NotContains(t, log.String(), "hunter2")
	require.Contains(t, p.Router.Passwords(), []byte("hunter2"), "it still works")

	change("${WEAVE_PASSWORD}\n")
	require.Contains(t, p.gaps()[1].Text, "a new password looks like a placeholder")
	require.Equal(t, [][]byte{[]byte(random), []byte("hunter2")}, p.Passwords())

	change(random + "\n")
	require.Empty(t, p.gaps())
	change("# keyring\n# " + random + "\n")
	require.Contains(t, p.gaps()[0].Text, "only comments")
	require.Equal(t, [][]byte{[]byte(random)}, p.Router.Passwords())
}
