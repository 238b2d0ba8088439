package state_test

import (
	"context"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/record/recordtest"
	"github.com/overweave/overweave/mesh/state"
)

func open(t *testing.T, dir string) *state.State {
	st, err := state.Open(state.Config{Dir: dir})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, st.Close()) })
	return st
}

// A run is what a daemon has got in one of its runs.
type run struct {
	name peer.Name
	key  string
	addr netip.Prefix
}

// runDaemon runs a peer until it has an address for each owner, and returns the last address.
func runDaemon(t *testing.T, c mesh.Config, addresses ipam.Store, owners ...string) (result run) {
	c.Plaintext = true
	router, err := mesh.New(c)
	require.NoError(t, err)
	alloc, err := ipam.New(ipam.Config{Bus: router, Universe: netip.MustParsePrefix("10.32.0.0/24"), Store: addresses})
	require.NoError(t, err)

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = router.Run(ctx) })
	running.Go(func() { _ = alloc.Run(ctx) })

	for _, owner := range owners {
		result.addr, err = alloc.Allocate(ctx, owner, netip.Prefix{})
		require.NoError(t, err)
	}
	result.name = router.Self().Name
	result.key = string(router.IdentityKey())
	return result
}

func runOn(t *testing.T, st *state.State, owners ...string) run {
	defer st.Close()
	return runDaemon(t, mesh.Config{Store: st}, st.Addresses, owners...)
}

func TestConformance(t *testing.T) {
	dir := t.TempDir()
	st := state.InMemory()
	recordtest.TestStore(t, func() record.Store {
		require.NoError(t, st.Close())
		return st
	})
	recordtest.TestStore(t, func() record.Store {
		require.NoError(t, st.Close())
		st = open(t, dir)
		return st
	})
}

func TestRestart(t *testing.T) {
	dir := t.TempDir()
	require.Equal(t, runOn(t, open(t, dir), "a", "b"), runOn(t, open(t, dir), "b"))

	st := state.InMemory()
	require.Equal(t, runOn(t, st, "a", "b"), runOn(t, st, "b"))
}

// Before this package existed, programs had only addresses.db, and took their name from it.
func TestNameOfStoredAddresses(t *testing.T) {
	dir := t.TempDir()
	old, err := ipam.OpenStore(filepath.Join(dir, "addresses.db"))
	require.NoError(t, err)
	before := runDaemon(t, mesh.Config{Name: peer.Random()}, old, "a", "b")
	require.NoError(t, old.Close())

	after := runOn(t, open(t, dir), "b")
	require.Equal(t, before.name, after.name)
	require.Equal(t, before.addr, after.addr)
	require.Equal(t, after, runOn(t, open(t, dir), "b"), "the new key is stored")
}

func TestNameOfStoredIPv6Addresses(t *testing.T) {
	dir, name := t.TempDir(), peer.Random()
	st := open(t, dir)
	_, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: gossip.SoloBus(name), Range: netip.MustParsePrefix("fd00::/48"), Store: st.Addresses6})
	require.NoError(t, err)
	require.NoError(t, st.Close())

	require.Equal(t, name, runOn(t, open(t, dir)).name)
}

func TestPermissions(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no modes")
	}
	dir := filepath.Join(t.TempDir(), "new", "state")
	runOn(t, open(t, dir), "a")
	require.NoError(t, os.Chmod(filepath.Join(dir, "records"), 0o755))
	open(t, dir)

	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, path)
		return nil
	}))
}

func TestOneUserAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		first := open(t, dir)
		_, err := state.Open(state.Config{Dir: dir})
		require.ErrorIs(t, err, state.ErrInUse)
		require.ErrorContains(t, err, dir)

		// The directory may belong to another process after Close.
		require.NoError(t, first.Close())
		require.ErrorIs(t, first.Save(record.Orders, []byte("late")), os.ErrClosed)
		_, err = first.Load(record.Orders)
		require.ErrorIs(t, err, os.ErrClosed)
		open(t, dir)
	})
}

func TestDamagedFiles(t *testing.T) {
	for _, c := range []struct{ file, content string }{
		{"records/identity", ""},
		{"records/identity", `{"name":`},
		{"addresses.db", strings.Repeat("x", 1<<16)},
		{"addresses6.db", strings.Repeat("x", 1<<16)},
	} {
		dir := t.TempDir()
		before := runOn(t, open(t, dir), "a")
		path := filepath.Join(dir, c.file)
		require.NoError(t, os.WriteFile(path, []byte(c.content), 0o600))

		_, err := state.Open(state.Config{Dir: dir})
		require.ErrorContains(t, err, path)
		require.ErrorContains(t, err, "from a backup, or delete it")

		// The remedy works, and the peer keeps its name.
		require.NoError(t, os.Remove(path))
		require.Equal(t, before.name, runOn(t, open(t, dir)).name)
	}
}

func TestInvalidKeys(t *testing.T) {
	for _, st := range []*state.State{open(t, t.TempDir()), state.InMemory()} {
		for _, key := range []record.Key{"", "..", "../addresses.db", "a/b", ".new", "Identity", "a\n", record.Key(strings.Repeat("a", 65))} {
			require.ErrorContains(t, st.Save(key, []byte("data")), "invalid key")
			_, err := st.Load(key)
			require.ErrorContains(t, err, "invalid key")
		}
	}
}

func TestNamesNeedBootID(t *testing.T) {
	dir := t.TempDir()
	var want dns.Memory
	if boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		want = dns.Memory{File: filepath.Join(dir, "names"), Epoch: strings.TrimSpace(string(boot))}
	}

	st := open(t, dir)
	require.Equal(t, want, st.Names)
	require.Nil(t, st.Handover())
}
