package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// at calls a function with an existing device of a host or container.
func at(t *testing.T, where interface{ Do(func() error) error }, name string, do func(netlink.Link) error) {
	t.Helper()
	require.NoError(t, where.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		return do(link)
	}))
}

// mtu returns the MTU of a device, 0 if it does not exist.
func mtu(t *testing.T, where interface{ Do(func() error) error }, name string) (mtu int) {
	t.Helper()
	require.NoError(t, where.Do(func() error {
		if link, err := netlink.LinkByName(name); err == nil {
			mtu = link.Attrs().MTU
		}
		return nil
	}))
	return mtu
}

// bridgeOf returns the bridge to which the host's end of an attachment is connected.
func (h *host) bridgeOf(port string) (bridge string) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error {
		link, err := netlink.LinkByName(port)
		if err != nil || link.Attrs().MasterIndex == 0 {
			return err
		}
		master, err := netlink.LinkByIndex(link.Attrs().MasterIndex)
		if err == nil {
			bridge = master.Attrs().Name
		}
		return nil
	}))
	return bridge
}

// restarted is a host after a restart of its daemon, with a container that was attached before.
type restarted struct {
	*host
	c   *lab.Namespace
	att api.Attachment
}

// TestRestart restarts a daemon with different flags or after changes of the host. Attached containers must be adapted.
func TestRestart(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	remove := func(name string) func(*restarted) {
		return func(r *restarted) { at(t, r, name, netlink.LinkDel) }
	}
	halfMade := func(r *restarted) { // as by a daemon that was killed at that moment
		at(t, r, "weave", func(l netlink.Link) error { return errors.Join(netlink.LinkSetDown(l), netlink.LinkSetMTU(l, 1500)) })
	}
	hostHas := func(bridge, within string) func(*restarted) bool {
		return func(r *restarted) bool {
			own := r.report().Bridge.Addresses // it answers when the bridge is there
			return len(own) == 1 && netip.MustParsePrefix(within).Contains(own[0].Addr()) && slices.Equal(own, addresses(t, r, bridge))
		}
	}
	hostHasNone := func(r *restarted) bool {
		return len(r.report().Bridge.Addresses)+len(addresses(t, r, "weave")) == 0 && r.report().IPAM.ActiveIPs == 1
	}
	allHave := func(want int) func(*restarted) bool {
		return func(r *restarted) bool {
			return mtu(t, r.c, "ethwe") == want && mtu(t, r, r.att.Port) == want && mtu(t, r, "weave") == want && r.report().Bridge.MTU == want
		}
	}
	for name, tt := range map[string]struct {
		before  []string
		between func(*restarted)
		after   []string
		want    func(*restarted) bool
	}{
		"smaller MTU":             {after: []string{"--mtu", "1300"}, want: allHave(1300)},
		"larger MTU":              {before: []string{"--mtu", "1300"}, after: []string{"--mtu", "9000"}, want: allHave(9000)},
		"MTU stays":               {before: []string{"--mtu", "1300"}, want: allHave(1300)},
		"largest MTU":             {after: []string{"--mtu", "65535"}, want: allHave(65521)}, // of a TAP device
		"largest MTU without TAP": {after: []string{"--mtu", "65535", "--no-tap"}, want: allHave(65535)},
		"bridge half made":        {between: halfMade, want: allHave(1376)},
		"bridge removed":          {between: remove("weave"), want: allHave(1376)},
		"bridge removed, exposed": {
			before: []string{"--expose"}, between: remove("weave"), after: []string{"--expose"}, want: hostHas("weave", "10.32.0.0/12"),
		},
		"port renamed": {
			between: func(r *restarted) { at(t, r, r.att.Port, rename("veth7")) }, want: allHave(1376),
		},
		"exposed":         {after: []string{"--expose"}, want: hostHas("weave", "10.32.0.0/12")},
		"no more exposed": {before: []string{"--expose"}, want: hostHasNone},
		"no more exposed, address gone": {
			before: []string{"--expose"}, between: func(r *restarted) { at(t, r, "weave", removeAddresses) }, want: hostHasNone,
		},
		"exposed in another range": {
			before: []string{"--expose"}, after: []string{"--expose", "--ipalloc-range", "10.200.0.0/16"}, want: hostHas("weave", "10.200.0.0/16"),
		},
		"another bridge": {
			before: []string{"--expose"}, after: []string{"--expose", "--weave-bridge", "weave2"},
			want: func(r *restarted) bool {
				return hostHas("weave2", "10.32.0.0/12")(r) && r.bridgeOf(r.att.Port) == "weave2" && !slices.Contains(r.devices(), "weave")
			},
		},
		"another port and password": {after: []string{"--port", "7783", "--password", "secret"}, want: allHave(1376)},
	} {
		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			t.Run(name+", "+signal.String(), func(t *testing.T) {
				h := newServer(t)
				daemon := h.start(append(tt.before, "--mode", "bridge")...)
				r := &restarted{host: h, c: h.container("c1")}
				r.att = h.attach(api.AttachRequest{NetNS: r.c.Path(), ID: "c1"})
				if slices.Contains(tt.before, "--expose") {
					waitFor(t, func() bool { return len(h.report().Bridge.Addresses) == 1 })
				}
				end(t, daemon, signal)
				if tt.between != nil {
					tt.between(r)
				}
				daemon = h.start(append(tt.after, "--mode", "bridge")...)
				waitFor(t, func() bool { return tt.want(r) })
				require.Equal(t, r.att.Addresses, addresses(t, r.c, "ethwe"))
				other := h.container("c2")
				got := h.attach(api.AttachRequest{NetNS: other.Path(), ID: "c2", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.7.7/12")}})
				requireReach(t, other, r.c, r.att.Addresses[0].Addr())
				requireReach(t, r.c, other, got.Addresses[0].Addr())
				again := h.attach(api.AttachRequest{NetNS: r.c.Path()})
				require.Equal(t, "c1", again.ID)
				end(t, daemon, syscall.SIGTERM)
			})
		}
	}
}

// TestRouterRestarts checks that a host without containers keeps its bridge and its address while the daemon restarts, so that
// connections through it go on. A reset removes both.
func TestRouterRestarts(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	before := h.devices()
	daemon := h.start("--mode", "bridge", "--expose")
	waitFor(t, func() bool { return len(h.report().Bridge.Addresses) == 1 })
	own := addresses(t, h, "weave")
	end(t, daemon, syscall.SIGTERM)
	require.Equal(t, own, addresses(t, h, "weave"))
	h.reset()
	require.Equal(t, before, h.devices())
}

// TestAddressByHand checks that an address added to the bridge by an administrator stays, and is not allocated to containers.
func TestAddressByHand(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	own := netip.MustParsePrefix("10.32.0.2/12")
	c := h.container("c1")
	for i := range 3 {
		daemon := h.start("--mode", "bridge", "--ipalloc-init", "consensus=1")
		got := h.attach(api.AttachRequest{NetNS: c.Path(), ID: fmt.Sprint("c", i), Interface: fmt.Sprint("eth", i)}).Addresses[0]
		require.NotEqual(t, own, got)
		if i == 0 {
			require.NoError(t, h.Do(func() error { _, err := device.AddAddress("weave", own); return err }))
		}
		require.Equal(t, []netip.Prefix{own}, h.report().Bridge.Addresses)
		end(t, daemon, syscall.SIGTERM)
	}
}

// TestExposedByWeaveNet checks that an address exposed by Weave Net stays without --expose, and is restored with the bridge.
func TestExposedByWeaveNet(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	own := netip.MustParsePrefix("10.32.0.1/12")
	h.leaveWeave(0x020000000200, "0123456789ab", "1234", h.container("old").Path(), netip.MustParsePrefix("10.32.0.2/12"))
	require.NoError(t, h.Do(func() error { _, err := device.AddAddress("weave", own); return err }))
	for i := range 2 {
		daemon := h.start("--mode", "bridge", "--ipalloc-init", "consensus=1")
		waitFor(t, func() bool { return slices.Equal([]netip.Prefix{own}, h.report().Bridge.Addresses) })
		at(t, h, "weave", removeAddresses)
		waitFor(t, func() bool { return slices.Equal([]netip.Prefix{own}, addresses(t, h, "weave")) })
		got := h.attach(api.AttachRequest{NetNS: h.container(fmt.Sprint("c", i)).Path()})
		require.NotEqual(t, own, got.Addresses[0])
		end(t, daemon, syscall.SIGTERM)
	}
}

// TestNamesDuringRestart checks that other hosts answer the names of a host while its daemon restarts.
func TestNamesDuringRestart(t *testing.T) {
	t.Parallel()
	first, second := connected(t)
	first.serveDNS()
	second.serveDNS()
	flags := []string{"--name", "0a:00:00:00:00:01", "10.0.0.2"}
	flags = append(flags, "--ipalloc-grace=1h")
	daemon := first.start(flags...)
	second.start("--name", "0a:00:00:00:00:02")
	att := first.attach(api.AttachRequest{NetNS: first.container("c").Path(), ID: "web", Names: []string{"web"}})
	for _, name := range []string{fmt.Sprintf("web/%s?fqdn=api.weave.local", att.Addresses[0].Addr()), "weave:extern/10.32.9.9?fqdn=far.weave.local"} {
		refused, err := first.client().WeaveNet(t.Context(), http.MethodPut, "/name/"+name)
		require.NoError(t, err)
		require.Empty(t, refused)
	}
	there := []string{"api.weave.local. web", "far.weave.local. weave:extern", "web.weave.local. web"}
	waitFor(t, func() bool { return slices.Equal(there, second.names()) })
	end(t, daemon, syscall.SIGTERM)
	waitFor(t, func() bool { return len(second.report().Router.Peers) == 1 })
	require.Equal(t, there, second.names())
	daemon = first.start(flags...)
	waitFor(t, func() bool { return len(second.report().Router.Peers) == 2 })
	waitFor(t, func() bool { return slices.Equal(there, first.names()) }) // also the names that a client has given
	require.Equal(t, there, second.names())

	end(t, daemon, syscall.SIGTERM)
	require.NoError(t, first.Do(func() error { return device.RemovePair(att.Port) })) // the container dies
	first.start(flags...)
	waitFor(t, func() bool {
		return slices.Equal(there[1:2], first.names()) && slices.Equal(there[1:2], second.names())
	})
}

// TestListedPeerIsDown checks that a host that restarts finds the others, although the only peer that it lists is down.
func TestListedPeerIsDown(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	underlay, err := l.Switch("underlay")
	require.NoError(t, err)
	var hosts []*host
	var daemons []*lab.Cmd
	for i := range 3 {
		address := fmt.Sprintf("10.0.0.%d", i+1)
		h := addHost(t, l, address)
		_, err := underlay.Join(h.Host, netip.MustParsePrefix(address+"/24"))
		require.NoError(t, err)
		h.args = append(h.args, "--name", fmt.Sprintf("0a:00:00:00:00:0%d", i+1), "10.0.0.1")
		hosts, daemons = append(hosts, h), append(daemons, h.start())
	}
	connected := func(want int) {
		t.Helper()
		waitFor(t, func() bool { return len(hosts[2].report().Router.Connections) == want })
	}
	connected(2)
	end(t, daemons[2], syscall.SIGTERM)
	end(t, daemons[0], syscall.SIGTERM)
	waitFor(t, func() bool { return len(hosts[1].report().Router.Peers) == 1 })
	hosts[2].start()
	connected(1)
}

// TestFirstHostMoves: the first host of a mesh, which lists no peers, gets another address while its daemon is off. The others look for it at
// the old one, so it has to find them.
func TestFirstHostMoves(t *testing.T) {
	t.Parallel()
	l := labtest.New(t)
	lan, err := l.Switch("lan")
	require.NoError(t, err)
	hosts := map[string]*host{}
	for i, name := range []string{"a", "b"} {
		h := addHost(t, l, name)
		h.args = append(slices.Delete(h.args, 1, 3), "--mode", "bridge", "--name", fmt.Sprintf("0a:00:00:00:00:0%d", i+1)) // it listens at all addresses
		_, err := lan.Join(h.Host, netip.MustParsePrefix(fmt.Sprintf("10.0.0.%d/24", i+1)))
		require.NoError(t, err)
		hosts[name] = h
	}
	a, b := hosts["a"], hosts["b"]
	connected := func() bool { return len(a.report().Router.Peers) == 2 } // a connection alone is not in the address book yet
	first := a.start()
	b.start("10.0.0.1")
	waitFor(t, connected)
	end(t, first, syscall.SIGTERM)
	require.NoError(t, a.Do(func() error {
		uplink, err := netlink.LinkByName("eth0")
		require.NoError(t, err)
		old, err := netlink.ParseAddr("10.0.0.1/24")
		require.NoError(t, err)
		next, err := netlink.ParseAddr("10.0.0.77/24")
		require.NoError(t, err)
		return errors.Join(netlink.AddrDel(uplink, old), netlink.AddrAdd(uplink, next))
	}))
	a.start()
	waitFor(t, connected)
}
