package namespace_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestRefSurvivesReusedPath(t *testing.T) {
	l, path := labtest.New(t), filepath.Join(t.TempDir(), "slot")
	first, err := l.Host("first")
	require.NoError(t, err)
	second, err := l.Host("second")
	require.NoError(t, err)
	require.NoError(t, os.Symlink(first.Path(), path))
	ref, err := namespace.Identify(path)
	require.NoError(t, err)
	require.False(t, ref.Gone())
	require.False(t, namespace.Ref{Path: first.Path(), Identity: ref.Identity}.Gone(), "another path")

	successor, rebooted := ref, ref
	successor.Identity.Cookie++
	rebooted.Identity.Boot = "earlier"
	require.True(t, successor.Gone() && rebooted.Gone(), "the inode number is not enough")

	for _, target := range []string{second.Path(), "/proc/thread-self/ns/net"} {
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.Symlink(target, path))
		_, err = ref.Open()
		require.ErrorIs(t, err, namespace.ErrNotFound, target)
	}

	require.Empty(t, namespace.Search(ref.Identity))
	require.NoError(t, first.Command(t.Context(), "sleep", "600").Start())
	require.False(t, namespace.Ref{Path: namespace.Search(ref.Identity), Identity: ref.Identity}.Gone())
}

func TestIdentityHasTheBootID(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	require.NoError(t, err)

	for range 2 { // the second result comes from the cache
		ref, err := namespace.Identify(host.Path())
		require.NoError(t, err)
		require.Equal(t, strings.TrimSpace(string(boot)), ref.Identity.Boot)
	}
}
