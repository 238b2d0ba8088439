package bridged

import (
	"context"
	"net/netip"
	"os"
	"sync"
	"testing"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// openInNewHost returns a kernel in a new network namespace.
func openInNewHost(t testing.TB, c Config, h handler) *linux {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	c.NetNS = int(ns.Fd())
	k, err := openUnwatched(c, h)
	require.NoError(t, err)
	t.Cleanup(k.close)
	return k
}

// bridgeWithOffloads returns a kernel with a bridge, and the plan with n offloads that it has written.
func bridgeWithOffloads(t testing.TB, n int) (*linux, plan) {
	k := openInNewHost(t, Config{Bridge: "br", UserPort: "none", Port: 6784, MTU: 1376}, ignore{})
	require.NoError(t, k.rtnl.change(unix.RTM_NEWLINK, netlink.Create, ifinfo(0), text(unix.IFLA_IFNAME, "br"),
		nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "bridge"))))
	path := Path{Local: netip.MustParseAddr("192.0.2.1"), Remote: netip.MustParseAddr("192.0.2.2"), Port: 6784}
	want := plan{remote: map[overlay.MAC]Offload{}, paths: map[Path]bool{path: true}}
	for i := range n {
		want.remote[overlay.MAC{2, 0, 0, 0, byte(i >> 8), byte(i)}] = Offload{Path: path, VNI: 1}
	}
	_, err := k.read(true)
	require.NoError(t, err)
	_, err = k.write(want)
	require.NoError(t, err)
	return k, want
}

// The entries of containers come and go while a large FDB is being listed.
func TestChangingFDBIsNotDamaged(t *testing.T) {
	k, want := bridgeWithOffloads(t, 1000)
	other, err := dial(k.cfg.NetNS)
	require.NoError(t, err)
	defer other.Close()
	offloaded := overlay.MAC{2}
	port := k.steered[offloaded]

	ctx, stop := context.WithCancel(t.Context())
	var churn sync.WaitGroup
	defer churn.Wait()
	defer stop()
	churn.Go(func() {
		header, mac := ndmsg(port, unix.NUD_PERMANENT, unix.NTF_MASTER), nlmsg.Attr(unix.NDA_LLADDR, []byte{6, 0, 0, 0, 0, 1})
		for ctx.Err() == nil && !t.Failed() {
			assert.NoError(t, other.change(unix.RTM_NEWNEIGH, netlink.Create, header, mac))
			assert.NoError(t, other.change(unix.RTM_DELNEIGH, 0, header, mac))
		}
	})
	for i := range 10 {
		r, err := k.read(i%2 == 0)
		require.NoError(t, err)
		require.False(t, r.damaged)
		require.Equal(t, want.remote, r.remote)
	}

	require.NoError(t, k.rtnl.changeBridge(unix.RTM_DELNEIGH, 0, offloaded, port))
	r, err := k.read(false)
	require.NoError(t, err)
	require.True(t, r.damaged)
}

// BenchmarkUnchangedPlan measures the update after a change of the routes that affects no offload.
func BenchmarkUnchangedPlan(b *testing.B) {
	k, want := bridgeWithOffloads(b, 3000)
	for b.Loop() {
		_, err := k.write(want)
		require.NoError(b, err)
	}
}
