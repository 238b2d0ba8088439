package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
)

// TestRingOfRelease05Survives checks that neither a host that was started alone nor a host with an
// overlapping range disturbs a ring of release 0.5, and that release 0.5 can take over the store of the
// host that waits.
func TestRingOfRelease05Survives(t *testing.T) {
	t.Parallel()
	released := weaverAt(t, "33b41f34")
	first, second := pair(t)
	old, current := &member{host: first}, &member{host: second}
	old.args = append(old.args, "--name", "02::5", "--mode", "bridge", "--expose")
	current.args = append(current.args, "--name", "02::1", "--mode", "bridge", "--expose")
	old.run(released)
	current.run(weaverPath(t))
	old.awaitExposed()
	current.awaitExposed()
	own := old.report().Bridge.Addresses
	require.Equal(t, own, current.report().Bridge.Addresses)

	current.peers = []string{"10.99.0.1"}
	current.run(weaverPath(t))
	waitFor(t, func() bool { a := current.report().Bridge.Addresses; return len(a) == 1 && !slices.Equal(a, own) })
	require.Equal(t, own, old.report().Bridge.Addresses)
	seeds := old.report().IPAM.Seeds
	require.Equal(t, "02:00:00:00:00:05", seeds[0].String())
	current.attach(api.AttachRequest{NetNS: current.host.container("c1").Path(), ID: "c1"})

	current.peers = []string{"10.99.0.1", "--ipalloc-range", "10.32.0.0/11", "--ipalloc-init", "consensus=1"}
	current.run(weaverPath(t))
	waitFor(t, func() bool { return len(current.report().IPAM.Faults) > 0 })
	require.Contains(t, current.says("status"), "10.32.0.0/11 overlaps the range 10.32.0.0/12")
	require.Empty(t, current.report().IPAM.Entries)

	end(t, old.daemon, syscall.SIGTERM) // so that the ring can only come from the store
	current.peers = nil
	current.run(released)
	require.Equal(t, seeds, current.report().IPAM.Seeds)
	require.Equal(t, 2, current.report().IPAM.ActiveIPs)
}

// TestExposedHostLosesFiles checks that the host's own route into a network does not count as an overlap,
// even if the bridge is gone too, and that a reset removes the interface.
func TestExposedHostLosesFiles(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	daemon := h.start("--mode", "bridge")
	h.says("network", "create", "shop")
	h.says("network", "expose", "shop")
	end(t, daemon, syscall.SIGKILL)
	for _, name := range []string{"db-weaver.db", "db-ipam.db"} {
		require.NoError(t, os.Remove(filepath.Join(h.dir, name)))
	}
	at(t, h, "weave", netlink.LinkDel)
	daemon = h.start("--mode", "bridge")
	waitFor(t, func() bool { return h.report().IPAM.ActiveIPs == 1 }) // the interface's address is reserved
	end(t, daemon, syscall.SIGTERM)
	h.reset()
	require.False(t, slices.ContainsFunc(h.devices(), func(name string) bool { return strings.HasPrefix(name, "ow-") }))
}
