package debian

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPlan(t *testing.T) {
	const plan = `Reading package lists...
'http://deb.example/pool/k/kmod/kmod_30_amd64.deb' kmod_30+1-1_amd64.deb 95180 SHA256:00
'http://deb.example/pool/libc/libcacard0_2.8_amd64.deb' libcacard0_1%3a2.8.0-3_amd64.deb 91068 SHA256:00
`
	require.Equal(t, []string{"kmod", "libcacard0"}, packageNames(plan))
	require.EqualValues(t, 186248, downloadSize(plan))
}

// Names lets the tests that use labtest, which imports this package, inspect a set.
func (s Set) Names() []string { return s.names }

// TestRelink checks that absolute links point to files below the root, unless they are for files of the system.
func TestRelink(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"usr/bin", "usr/sbin"} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
	}
	require.NoError(t, os.WriteFile(filepath.Join(root, "usr/bin/kmod"), []byte("program"), 0o755))
	links := map[string]string{"usr/sbin/depmod": "/usr/bin/kmod", "usr/sbin/sh": "/nowhere/sh", "usr/sbin/modprobe": "../bin/kmod"}
	for link, target := range links {
		require.NoError(t, os.Symlink(target, filepath.Join(root, link)))
	}
	require.NoError(t, relink(root))
	for link, want := range map[string]string{"usr/sbin/depmod": "../bin/kmod", "usr/sbin/sh": "/nowhere/sh", "usr/sbin/modprobe": "../bin/kmod"} {
		target, err := os.Readlink(filepath.Join(root, link))
		require.NoError(t, err)
		require.Equal(t, want, target, link)
	}
}

// TestReleaseHasMoved uses two repositories in directories, of which the first no longer has the release.
func TestReleaseHasMoved(t *testing.T) {
	if _, err := exec.LookPath("apt-get"); err != nil {
		t.Skip(ErrNoApt)
	}

	mirror, archive := t.TempDir(), t.TempDir()
	stanza := "Package: old\nVersion: 1\nArchitecture: all\nFilename: old.deb\nSize: 100\n"
	require.NoError(t, os.WriteFile(filepath.Join(archive, "Packages"), []byte(stanza), 0o644))
	line := func(dir string) string { return "deb [trusted=yes] copy:" + dir + " ./\n" }

	empty, err := newSource(t.TempDir())
	require.NoError(t, err)
	_, err = empty.firstOf(t.Context(), []string{line(mirror)})
	require.Error(t, err)

	source, err := empty.firstOf(t.Context(), []string{line(mirror), line(archive)})
	require.NoError(t, err)
	set, err := source.Resolve(t.Context(), nil, []string{"old"})
	require.NoError(t, err)
	require.EqualValues(t, 100, set.Bytes)
}
