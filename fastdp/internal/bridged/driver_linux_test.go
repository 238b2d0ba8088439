package bridged

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Other containers must not add to the kernel requests of a new container or of a sweep.
func TestRequestsAtTwoSizes(t *testing.T) {
	labtest.SkipUnlessCountable(t)
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	defer ns.Close()
	f := vswitch.NewForwarder(testbed.Self)
	d := New(Config{Forwarder: f, Bridge: "br", UserPort: "none", Port: 6784, MTU: 1376, NetNS: int(ns.Fd()), Log: slog.New(slog.DiscardHandler)})
	k, err := openUnwatched(d.cfg, ignore{})
	require.NoError(t, err)
	defer k.close()
	require.NoError(t, k.rtnl.change(unix.RTM_NEWLINK, netlink.Create, ifinfo(0), text(unix.IFLA_IFNAME, "br"),
		nlmsg.Attr(unix.IFLA_ADDRESS, []byte{2, 0, 0, 0, 0, 1}), u32(unix.IFLA_MTU, d.cfg.MTU), nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "bridge"))))
	p := newPlanner(d.translator, 1)
	require.NoError(t, d.update(k, p, true))
	links, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_LINK}, NetNS: d.cfg.NetNS})
	require.NoError(t, err)
	defer links.Close()
	addPort := func(name string) {
		require.NoError(t, k.rtnl.change(unix.RTM_NEWLINK, netlink.Create, ifinfo(0), text(unix.IFLA_IFNAME, name), u32(unix.IFLA_MTU, d.cfg.MTU),
			u32(unix.IFLA_MASTER, k.bridge.index), nest(unix.IFLA_LINKINFO, text(unix.IFLA_INFO_KIND, "veth"))))
	}
	addPort("port")
	port, err := k.rtnl.device("port")
	require.NoError(t, err)

	containers := 0
	newMAC := func() overlay.MAC {
		containers++
		return overlay.MAC{2, 1, 0, 0, byte(containers >> 8), byte(containers)}
	}
	type requests struct{ attach, detach, sweep int }
	measure := func(size int) (r requests) {
		for containers < size {
			require.NoError(t, k.rtnl.changeBridge(unix.RTM_NEWNEIGH, netlink.Create, newMAC(), port.index))
		}
		d.verify.Store(true)
		require.NoError(t, d.update(k, p, false))

		links.Drain()
		addPort(fmt.Sprint("new", size))
		require.False(t, slices.ContainsFunc(links.Drain().Messages, k.concerns), "a new port must not cause a reading")
		mac := newMAC()
		change := func(want int) int {
			handled := false
			n := labtest.CountRequests(t, host.Namespace, func() { handled = d.updateLocal(k, p, []overlay.MAC{mac, mac}) })
			require.True(t, handled)
			require.Len(t, d.snapshot.Load().Local, want)
			k.mu.Lock()
			defer k.mu.Unlock()
			require.Len(t, k.rules.elements(setLocal, 8), want)
			return n
		}
		before := len(d.snapshot.Load().Local)
		require.Greater(t, before, size/2)
		require.True(t, f.LearnLocal(time.Now().Add(-2*vswitch.MACAge), mac))
		r.attach = change(before + 1)
		f.Expire(time.Now())
		r.detach = change(before)
		var err error
		r.sweep = labtest.CountRequests(t, host.Namespace, func() { _, err = k.read(false) })
		require.NoError(t, err)
		return r
	}
	// Until its watcher has subscribed, the table is read before each change.
	k.watch()
	verify := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		_ = k.rules.table.Change(func(*nft.Batch) {})
	}
	require.Eventually(t, func() bool { return labtest.CountRequests(t, host.Namespace, verify) == 0 }, time.Minute, time.Millisecond)

	few := measure(2)
	require.True(t, p.portsDue(p.learned), "each sweep reads the ports of a small bridge")
	require.Equal(t, few, measure(1000))
	require.False(t, p.portsDue(p.learned.Add(5*time.Second)))
	require.True(t, p.portsDue(p.learned.Add(time.Minute)))

	f.LearnRemote(time.Now(), testbed.AtB, testbed.NameB)
	require.False(t, d.updateLocal(k, p, []overlay.MAC{testbed.AtB}), "a remote address needs a new plan")
}
