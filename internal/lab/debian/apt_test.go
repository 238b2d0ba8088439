package debian_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/debian"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestHooksDoNotRun opens a source on a system whose apt has hooks, and no package lists to download.
func TestHooksDoNotRun(t *testing.T) {
	labtest.Heavy(t)
	dir := t.TempDir()
	mark, config := filepath.Join(dir, "mark"), filepath.Join(dir, "system.conf")
	text := `Dir::Etc::Parts "` + dir + `"; Dir::Etc::SourceList "/dev/null"; Dir::Etc::SourceParts "/dev/null";` + "\n"
	for _, hook := range []string{"Pre-Invoke", "Post-Invoke", "Post-Invoke-Success"} {
		text += "APT::Update::" + hook + ` { "touch '` + mark + `'"; };` + "\n"
	}
	require.NoError(t, os.WriteFile(config, []byte(text), 0o644))
	t.Setenv("APT_CONFIG", config)
	_, err := debian.Open(t.Context(), t.TempDir(), "")
	if errors.Is(err, debian.ErrNoApt) {
		labtest.Unavailable(t, err)
	}
	require.NoError(t, err)
	require.NoFileExists(t, mark)
}

// TestResolveInstalled resolves dpkg, which is installed wherever apt is, from a repository in a directory.
func TestResolveInstalled(t *testing.T) {
	labtest.Heavy(t)
	dir := t.TempDir()
	stanza, err := exec.Command("dpkg-query", "--show", "--showformat",
		"Package: dpkg\nVersion: ${Version}\nArchitecture: ${Architecture}\n", "dpkg").Output()
	if err != nil {
		labtest.Unavailable(t, err)
	}
	list := filepath.Join(dir, "sources.list")
	for path, text := range map[string]string{
		"Packages":     string(stanza) + "Filename: dpkg.deb\nSize: 100\n",
		"sources.list": "deb [trusted=yes] copy:" + dir + " ./\n",
		"apt.conf":     `Dir::Etc::Parts "/dev/null"; Dir::Etc::SourceList "` + list + `"; Dir::Etc::SourceParts "/dev/null";`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, path), []byte(text), 0o644))
	}
	t.Setenv("APT_CONFIG", filepath.Join(dir, "apt.conf"))
	source, err := debian.Open(t.Context(), t.TempDir(), "")
	require.NoError(t, err)

	set, err := source.Resolve(t.Context(), []string{"dpkg"}, []string{"dpkg"})
	require.NoError(t, err)
	require.Equal(t, []string{"dpkg"}, set.Names())
	require.EqualValues(t, 100, set.Bytes)
}
