package namespace_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) {
	if child := children[os.Getenv(childVariable)]; child != nil {
		os.Exit(child())
	}
	labtest.Main(m)
}

// childVariable is the environment variable that makes the test binary run one of the child functions.
const childVariable = "OVERWEAVE_DEVICE_TEST_CHILD"

var children = map[string]func() int{"powerless": childPowerless, "wait": childWait}

// childPowerless prints the errors of operations for which it has no privileges.
func childPowerless() int {
	_, err := namespace.Resolve(os.Args[1])
	_, other := device.EnsureBridge(device.Bridge{Name: "overweave-test"})
	fmt.Printf("%v\n%v\n", err, other)
	if !errors.Is(err, os.ErrPermission) || !errors.Is(other, os.ErrPermission) {
		return 1
	}
	return 0
}

func childWait() int {
	fmt.Println("waiting")
	_, _ = os.Stdin.Read(make([]byte, 1))
	return 0
}

func TestReferencesToNamespaces(t *testing.T) {
	c, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	wanted, err := os.Stat(c.Path())
	require.NoError(t, err)
	found := func(ref string) {
		path, err := namespace.Resolve(ref)
		require.NoError(t, err)
		got, err := os.Stat(path)
		require.NoError(t, err)
		require.True(t, os.SameFile(wanted, got), ref)
	}
	found(c.Path())

	inside := c.Command(t.Context(), "/proc/self/exe")
	inside.Env = append(os.Environ(), childVariable+"=wait")
	in, err := inside.StdinPipe()
	require.NoError(t, err)
	out, err := inside.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, inside.Start())
	_, err = out.Read(make([]byte, 1)) // after exec, when it may be looked at
	require.NoError(t, err)
	found(fmt.Sprint(inside.Process.Pid))
	require.NoError(t, in.Close())
	require.NoError(t, inside.Wait())
	_, err = namespace.Resolve(fmt.Sprint(inside.Process.Pid))
	require.ErrorIs(t, err, namespace.ErrNotFound)

	labtest.WithEmptyDir(t, "/run", func() {
		require.NoError(t, os.Mkdir("/run/netns", 0o755))
		require.NoError(t, os.WriteFile("/run/netns/box", nil, 0o444))
		_, err := namespace.Resolve("box")
		require.ErrorIs(t, err, namespace.ErrNotFound, "a file of that name is not enough")
		require.NoError(t, unix.Mount(c.Path(), "/run/netns/box", "", unix.MS_BIND, ""))
		found("box")

		number := fmt.Sprint(os.Getpid()) // a name comes before the process of that number
		require.NoError(t, os.WriteFile("/run/netns/"+number, nil, 0o444))
		path, err := namespace.Resolve(number)
		require.NoError(t, err)
		require.Equal(t, "/proc/"+number+"/ns/net", path, "a file of that name is not enough")
		require.NoError(t, unix.Mount(c.Path(), "/run/netns/"+number, "", unix.MS_BIND, ""))
		found(number)
	})
}

func TestBadReferences(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, ref := range []string{"", ".", "..", "none", "a\x00b", "/no/such", file, "/proc/self/ns/mnt", "4194305", "99999999999", "-1"} {
		_, err := namespace.Resolve(ref)
		require.ErrorIs(t, err, namespace.ErrNotFound, ref)
	}
}

func TestClosedNamespace(t *testing.T) {
	ns, err := namespace.Current()
	require.NoError(t, err)
	ran := false
	require.NoError(t, ns.Do(func() error { ran = true; return nil }))
	require.True(t, ran)
	require.NoError(t, ns.Close())
	require.NoError(t, ns.Close())
	require.ErrorIs(t, ns.Do(func() error { return nil }), os.ErrClosed)
}

func TestMissingPrivilegesAreNamed(t *testing.T) {
	h, err := labtest.New(t).Host("a")
	require.NoError(t, err)
	cmd := h.Command(t.Context(), "/proc/self/exe", fmt.Sprint(os.Getpid()))
	cmd.Env = append(os.Environ(), childVariable+"=powerless")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER} // with no rights outside of it
	out, err := cmd.CombinedOutput()
	if errors.Is(err, os.ErrPermission) || errors.Is(err, unix.ENOSPC) {
		labtest.Unavailable(t, fmt.Errorf("user namespaces: %w", err))
	}
	require.NoError(t, err, string(out))
	for line := range strings.Lines(string(out)) {
		require.Contains(t, line, "CAP_NET_ADMIN")
	}
}
