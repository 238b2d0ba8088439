package e2e

import (
	"bytes"
	"context"
	"encoding/gob"
	"net/netip"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh/peer"
)

// The data file of Weave Net 2.8: section 5.1 of docs/protocol/weavenet-ipam.md. Package ipam tests the recorded bytes.
type (
	weaveToken struct {
		Token, Peer   uint64
		Version, Free uint64
	}
	weaveRing struct {
		Start, End, Peer uint64
		Entries          []weaveToken
		Seeds            []uint64
	}
	weaveCIDR struct {
		Addr      uint64
		PrefixLen int
	}
	weaveOwned struct {
		IsContainer bool
		Cidrs       []weaveCIDR
	}
)

// leaveWeave creates what Weave Net leaves on a host: a data file in place of that of the daemon, and the bridge with a
// container.
func (h *host) leaveWeave(name peer.Name, owner, pid string, netns string, addr netip.Prefix) {
	number := func(a netip.Addr) (n uint64) {
		for _, b := range a.As4() {
			n = n<<8 | uint64(b)
		}
		return n
	}
	start := number(addr.Masked().Addr())
	size := uint64(1) << (32 - addr.Bits())
	db, err := bolt.Open(filepath.Join(h.dir, "db-ipam.db"), 0o600, nil)
	require.NoError(h.t, err)
	require.NoError(h.t, db.Update(func(tx *bolt.Tx) error {
		top, err := tx.CreateBucket([]byte("top"))
		require.NoError(h.t, err)
		for key, value := range map[string]any{
			"peername": uint64(name),
			"ring": weaveRing{
				Start: start, End: start + size, Peer: uint64(name), Seeds: []uint64{uint64(name)},
				Entries: []weaveToken{{Token: start, Peer: uint64(name), Version: 17, Free: size - 1}},
			},
			"ownedAddresses": map[string]weaveOwned{owner: {IsContainer: true, Cidrs: []weaveCIDR{{number(addr.Addr()), addr.Bits()}}}},
		} {
			var buf bytes.Buffer
			require.NoError(h.t, gob.NewEncoder(&buf).Encode(value))
			require.NoError(h.t, top.Put([]byte(key), buf.Bytes()))
		}
		return nil
	}))
	require.NoError(h.t, db.Close())
	require.NoError(h.t, h.Do(func() error {
		mac := name.Bytes()
		if _, err := device.EnsureBridge(device.Bridge{Name: "weave", MAC: mac[:]}); err != nil {
			return err
		}
		_, err := device.Attach(h.t.Context(), device.Attachment{
			Bridge: "weave", NetNS: netns, HostName: device.HostName(pid), Addresses: []netip.Prefix{addr},
		})
		return err
	}))
}

// occupy starts a process in a container, so that the daemon finds its network namespace, which has no name.
func (h *host) occupy(c *lab.Namespace) {
	h.t.Helper()
	cmd := c.Command(context.Background(), "sleep", "1000")
	require.NoError(h.t, cmd.Start())
	h.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// TestChangeOver checks that a host of Weave Net keeps its name, its address space, and its containers with their addresses. New
// containers get other addresses and reach the old ones. A container that has ended can be detached by its ID.
func TestChangeOver(t *testing.T) {
	t.Parallel()
	const name, owner = peer.Name(0x020000000200), "0123456789ab"
	h := newServer(t)
	old, fresh := h.container("old"), h.container("fresh")
	h.occupy(old)
	held := netip.MustParsePrefix("10.32.0.1/12")
	h.leaveWeave(name, owner, "1234", old.Path(), held)
	daemon := h.start("--mode", "bridge", "--ipalloc-init", "consensus=1")
	report := h.report()
	require.Equal(t, name, report.Router.Name)
	require.Equal(t, 1, report.IPAM.ActiveIPs)
	require.EqualValues(t, 1<<20-1, report.IPAM.FreeIPs)
	got := h.attach(api.AttachRequest{NetNS: fresh.Path(), ID: "fresh"}).Addresses[0]
	require.Equal(t, netip.MustParsePrefix("10.32.0.2/12"), got)
	requireReach(t, fresh, old, held.Addr())
	requireReach(t, old, fresh, got.Addr())

	end(t, daemon, syscall.SIGTERM)
	requireReach(t, fresh, old, held.Addr())
	daemon = h.start("--mode", "bridge")
	require.Equal(t, 2, h.report().IPAM.ActiveIPs)
	_, stderr, code := h.weaver("detach", "--id", owner)
	require.Zero(t, code, stderr)
	require.Equal(t, 1, h.report().IPAM.ActiveIPs)
	require.Equal(t, []string{"lo"}, interfaces(t, old))
	end(t, daemon, syscall.SIGTERM)
}
