package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// addAddress gives an interface an address behind the daemon's back, and returns a function that
// removes it.
func addAddress(t *testing.T, ns *lab.Namespace, iface string, addr netip.Addr, bits int) (remove func()) {
	t.Helper()
	prefix := netip.PrefixFrom(addr, bits)
	require.NoError(t, ns.Do(func() error { _, err := device.AddAddress(iface, prefix); return err }))
	return func() { require.NoError(t, ns.Do(func() error { return device.RemoveAddress(iface, prefix) })) }
}

// TestAddressAddedByContainer checks that an address that a container adds to its own interface is
// not allocated to another container, and that a conflict is reported with both owners.
func TestAddressAddedByContainer(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := connected(t)
	a.start("--name", "0a:00:00:00:00:01", "--nickname", "a", "--ipalloc-init", "consensus=2", "10.0.0.2")
	b.start("--name", "0a:00:00:00:00:02", "--nickname", "b", "--ipalloc-init", "consensus=2", "10.0.0.1")
	attach := func(h *host, id string, addrs ...netip.Prefix) (*lab.Namespace, netip.Addr) {
		c := h.container(id)
		return c, h.attach(api.AttachRequest{NetNS: c.Path(), ID: id, Addresses: addrs}).Addresses[0].Addr()
	}
	adder, first := attach(a, "adder")
	_, remote := attach(b, "remote")

	removeNext := addAddress(t, adder, "ethwe", first.Next(), 12)
	addAddress(t, adder, "ethwe", remote.Next(), 32)
	_, local := attach(a, "local")
	require.NotEqual(t, first.Next(), local)
	_, later := attach(b, "later")
	require.NotEqual(t, remote.Next(), later, "the reservation reaches the peer that owns the range")
	require.Empty(t, a.report().Conflicts)

	removeLocal, removeRemote := addAddress(t, adder, "ethwe", local, 12), addAddress(t, adder, "ethwe", remote, 12)
	waitFor(t, func() bool { return len(a.report().Conflicts) == 2 })
	owners := map[string][2]string{}
	for _, c := range a.report().Conflicts {
		owners[c.Subject] = c.Owners
	}
	require.Equal(t, [2]string{"adder on a", "local on a"}, owners[local.String()])
	require.Equal(t, "adder on a", owners[remote.String()][0])
	require.Equal(t, "a container on 0a:00:00:00:00:02(b)", owners[remote.String()][1], "the owner is parsed from the allocator's error")

	removeLocal()
	removeRemote()
	removeNext()
	attach(a, "heir", netip.PrefixFrom(first.Next(), 12))
	require.Empty(t, a.report().Conflicts)

	a.attach(api.AttachRequest{NetNS: adder.Path(), ID: "adder", Addresses: []netip.Prefix{netip.PrefixFrom(remote.Next(), 32)}})
}

// TestPeerInsideTheRange checks that an exposed host reaches a peer whose underlay address lies
// inside the range, however it learns of the peer.
func TestPeerInsideTheRange(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const farAddr = "10.40.1.2"
	for name, learn := range map[string]func(exposed, middle *host){
		"target": func(h, _ *host) { h.start("--expose", farAddr) },
		"later":  func(h, _ *host) { h.start("--expose"); h.awaitExposed(); h.mustRun("connect", farAddr) },
		"discovered": func(h, middle *host) {
			middle.start("--no-discovery", farAddr)
			h.start("--expose")
			h.awaitExposed()
			h.mustRun("connect", "10.99.0.3")
		},
		"weave expose": func(h, _ *host) { h.start(farAddr); h.awaitPeer(farAddr); h.mustRun("expose") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := labtest.New(t)
			lan, err := l.Switch("lan")
			require.NoError(t, err)
			exposed, middle, far := addHost(t, l, "10.99.0.1"), addHost(t, l, "10.99.0.3"), addHost(t, l, farAddr)
			_, err = lan.Join(far.Host, netip.MustParsePrefix("10.99.0.2/24"))
			require.NoError(t, err)
			addAddress(t, far.Namespace, "lo", netip.MustParseAddr(farAddr), 32)
			for i, h := range []*host{exposed, middle} {
				join(t, lan, h)
				h.args = append(h.args, "--name", []string{"0a:00:00:00:00:01", "0a:00:00:00:00:03"}[i], "--ipalloc-init", "seed=0a:00:00:00:00:01")
				require.NoError(t, h.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: []byte{10, 99, 0, 2}}) }))
			}
			far.start("--name", "0a:00:00:00:00:02", "--ipalloc-init", "seed=0a:00:00:00:00:01", "--no-discovery")
			learn(exposed, middle)
			exposed.awaitExposed()
			exposed.awaitPeer(farAddr)
			require.NoError(t, reach(t.Context(), exposed.Namespace, far.Namespace, netip.MustParseAddr(farAddr)))
		})
	}
}

func (h *host) mustRun(args ...string) {
	h.t.Helper()
	_, stderr, code := h.weaver(args...)
	require.Zero(h.t, code, stderr)
}

func (h *host) awaitExposed() {
	h.t.Helper()
	waitFor(h.t, func() bool { return len(h.report().Bridge.Addresses) > 0 })
}

func (h *host) awaitPeer(addr string) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		for _, c := range h.report().Router.Connections {
			if c.Address.Addr().String() == addr && c.State == "established" {
				return true
			}
		}
		return false
	})
}

// TestResolverInsideTheRange checks that a DNS server inside the range stays on the underlay, unless
// it is a container.
func TestResolverInsideTheRange(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	g := newGateway(t)
	require.NoError(t, g.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: outsideServer.AsSlice()}) }))
	outside, inside := netip.MustParseAddr("10.40.9.9"), netip.MustParseAddr("10.40.8.8")
	addAddress(t, g.server.Namespace, "lo", outside, 32)
	resolvConf := filepath.Join(g.dir, "resolv.conf")
	require.NoError(t, os.WriteFile(resolvConf, []byte("nameserver 10.40.9.9\r\nnameserver 10.40.8.8\r\n"), 0o644))
	g.start("--resolv-conf", resolvConf)
	g.awaitExposed()
	require.NoError(t, reach(t.Context(), g.Namespace, g.server.Namespace, outside))

	g.attach(api.AttachRequest{NetNS: g.container.Path(), ID: "dns", Addresses: []netip.Prefix{netip.PrefixFrom(inside, 12)}})
	waitFor(t, func() bool { return reach(t.Context(), g.Namespace, g.container, inside) == nil })
	require.NoError(t, reach(t.Context(), g.Namespace, g.server.Namespace, outside))
}

// TestDockerBridgeFlags checks that the flags reach the firewall. Package hostnet tests the rules.
func TestDockerBridgeFlags(t *testing.T) {
	t.Parallel()
	for want, flags := range map[int][]string{
		2: {"--docker-bridge", "other0"},
		0: {"--docker-bridge", "other0", "--allow-docker-bridge"},
	} {
		h := newHost(t)
		require.NoError(t, h.Do(func() error { _, err := device.EnsureBridge(device.Bridge{Name: "other0"}); return err }))
		h.start(flags...)
		h.report()
		require.Equal(t, want, h.rules()["overweave-weave isolated-forward"])
	}
}

// TestCheckNamesBlockedDNS checks that "weaver check" names the DNS port on a host whose firewall
// accepts only the peer ports, and that the command it prints makes the queries succeed.
func TestCheckNamesBlockedDNS(t *testing.T) {
	t.Parallel()
	nft := labtest.RequireTool(t, "nft", "nftables")
	h := newHost(t)
	require.NoError(t, h.Do(func() error { _, err := device.EnsureBridge(device.Bridge{Name: "docker0"}); return err }))
	addAddress(t, h.Namespace, "docker0", netip.MustParseAddr("172.17.0.1"), 16)
	h.args = slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" })
	h.start("--dns-listen-address", "172.17.0.1:53")
	require.NotContains(t, h.checked(), "DNS queries")

	h.dropInput(false)
	const fix = `insert rule inet test input iifname "docker0" %s dport 53 accept`
	for _, protocol := range []string{"udp", "tcp"} {
		require.Contains(t, h.checked(), fmt.Sprintf(fix, protocol))
		require.NoError(t, h.Command(t.Context(), nft, fmt.Sprintf(fix, protocol)).Run())
	}
	require.NotContains(t, h.checked(), "DNS queries")
}

// TestCheckNamesUnderlayInsideTheRange checks the warning for a peer that only the default route covers.
func TestCheckNamesUnderlayInsideTheRange(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	const warning = "peer 10.40.1.2 lies inside the range 10.32.0.0/12"
	require.Contains(t, h.checked("10.40.1.2"), warning)
	require.NotContains(t, h.checked("--ipalloc-range", "10.48.0.0/16", "10.40.1.2"), "inside the range")
	h.start("10.40.1.2")
	h.report() // waits longer for the daemon's start than "weaver check" does
	require.Contains(t, h.checked(), warning)
}
