package e2e

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

const forged = "forged in network "

// signature is in every frame that c forges.
func (c *tenant) signature() string { return forged + c.att.Network + "." }

// forgeries returns frames with which c tries to reach a container of another network. victim is
// another member of that network.
func (c *tenant) forgeries(to, victim *tenant) (frames [][]byte) {
	text := c.signature()
	udp := slices.Concat([]byte{0, 9, 0, 9, 0, byte(8 + len(text)), 0, 0}, []byte(text))
	v4 := func(protocol byte, from, to netip.Addr, payload []byte) []byte {
		header := slices.Concat([]byte{0x45, 0, 0, byte(20 + len(payload)), 0, 0, 0, 0, 64, protocol, 0, 0}, from.AsSlice(), to.AsSlice())
		var sum uint32
		for i := 0; i < len(header); i += 2 {
			sum += uint32(header[i])<<8 | uint32(header[i+1])
		}
		sum = ^(sum&0xffff + sum>>16)
		header[10], header[11] = byte(sum>>8), byte(sum)
		return slices.Concat([]byte{8, 0}, header, payload)
	}
	v6 := func(next byte, from, to string, payload []byte) []byte {
		return slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, byte(len(payload)), next, 1},
			netip.MustParseAddr(from).AsSlice(), netip.MustParseAddr(to).AsSlice(), payload)
	}
	packets := [][]byte{
		v4(17, victim.addr(0), to.addr(0), udp),
		v4(17, netip.IPv4Unspecified(), netip.MustParseAddr("255.255.255.255"), udp),
		v4(17, victim.addr(0), netip.MustParseAddr("224.0.0.251"), udp),
		v4(2, netip.IPv4Unspecified(), netip.MustParseAddr("224.0.0.1"), append([]byte{0x11, 0, 0, 0, 0, 0, 0, 0}, text...)),
		v6(17, "fe80::1", "ff02::1", udp),
		v6(0, "fe80::ffff:0:0:1", "ff02::1", append([]byte{58, 0, 5, 2, 0, 0, 1, 0, 130, 0, 0, 0}, text...)),
		append(victim.arp(everyone, 1, victim.addr(0), to.addr(0))[12:], text...),
		append([]byte{0x88, 0xb6}, text...),
		append([]byte{0x81, 0, 0, 0}, v4(17, victim.addr(0), to.addr(0), udp)...),
	}
	if len(to.att.Addresses) > 1 {
		packets = append(packets, v6(17, victim.addr(1).String(), to.addr(1).String(), udp))
	}
	unused := victim.mac
	unused[5] ^= 0x40
	for _, src := range []overlay.MAC{c.mac, unused, victim.mac} {
		for _, dst := range []overlay.MAC{to.mac, everyone, {1, 0, 0x5e, 0, 0, 1}, {0x33, 0x33, 0, 0, 0, 1}, {1, 0x80, 0xc2, 0, 0, 0x0e}} {
			for _, packet := range packets {
				frames = append(frames, slices.Concat(dst[:], src[:], packet))
			}
		}
	}
	return frames
}

// requireApart checks that no frame passes between pairs of containers. The containers of each pair
// are in one network, and must reach each other.
func requireApart(t *testing.T, pairs ...[2]*tenant) {
	t.Helper()
	for i, senders := range pairs {
		for j, receivers := range pairs {
			for k := 0; k < 4 && i != j; k++ {
				from, to, victim := senders[k/2], receivers[k%2], receivers[1-k%2]
				for _, frame := range from.forgeries(to, victim) {
					from.send(frame)
				}
				// Later frames on the same paths show that the forgeries have been handled.
				from.flush(senders[1-k/2])
				victim.flush(to)
			}
		}
	}
}

// flush waits until a unicast and a broadcast reach another container of c's network, and checks that
// the container has received no forgery from another network until then.
func (c *tenant) flush(to *tenant) {
	c.t.Helper()
	for _, dst := range []overlay.MAC{to.mac, everyone} {
		c.marks++
		mark := rawFrame(dst, c.mac, fmt.Sprint("mark", c.marks))
		waitFor(c.t, func() bool {
			c.send(mark)
			for buf := make([]byte, 2048); ; {
				n, err := unix.Read(to.fd, buf)
				if err != nil || bytes.Equal(buf[:n], mark) {
					return err == nil
				}
				leaked := bytes.Contains(buf[:n], []byte(forged)) && !bytes.Contains(buf[:n], []byte(to.signature()))
				require.False(c.t, leaked, "%s received %q", to.att.ID, buf[:n])
			}
		})
	}
}

func (h *host) says(args ...string) string {
	h.t.Helper()
	stdout, stderr, code := h.weaver(args...)
	require.Zero(h.t, code, stderr)
	return stdout
}

func (h *host) refuses(says string, args ...string) {
	h.t.Helper()
	_, stderr, code := h.weaver(args...)
	require.Equal(h.t, 1, code)
	require.Contains(h.t, stderr, says)
}

// networkPairs attaches a container of each host to the networks shop and blog, and to the default network.
func networkPairs(a, b *member) (pairs [][2]*tenant) {
	for _, name := range []string{"shop", "blog", ""} {
		if name != "" {
			require.Equal(a.t, a.says("network", "create", name), b.says("network", "create", name))
		}
		r := api.AttachRequest{Network: name, Names: []string{"db"}}
		pair := [2]*tenant{a.tenant(name+"-a", r), b.tenant(name+"-b", r)}
		for family := range pair[0].att.Addresses {
			requireTransfer(a.t, pair[0].Namespace, pair[1].Namespace, pair[1].addr(family))
		}
		pairs = append(pairs, pair)
	}
	return pairs
}

// requireQueries checks that a member hears the switch's IGMP and MLD queries, without which its
// multicast groups would expire. The switch sends a query when a container leaves a group.
func requireQueries(t *testing.T, c *tenant) {
	t.Helper()
	for group, query := range map[string]struct{ offset, kind byte }{"239.1.1.1": {14 + 24, 0x11}, "ff05::77": {14 + 48, 130}} {
		var member *net.UDPConn
		waitFor(t, func() (heard bool) {
			for buf := make([]byte, 2048); ; {
				n, err := unix.Read(c.fd, buf)
				if err != nil {
					break
				}
				heard = heard || n > int(query.offset) && buf[query.offset] == query.kind && overlay.MAC(buf[6:]) != c.mac
			}
			if member != nil {
				require.NoError(t, member.Close())
				member = nil
			} else if !heard {
				require.NoError(t, c.Do(func() (err error) {
					link, err := net.InterfaceByName("ethwe")
					if err == nil {
						member, err = net.ListenMulticastUDP("udp", link, &net.UDPAddr{IP: net.ParseIP(group)})
					}
					return err
				}))
			}
			return heard
		})
	}
}

// TestNetworksStayIsolated checks multicast queries and traces in named networks. It then checks that the
// isolation survives stopped daemons, reloaded rules and a rollback.
func TestNetworksStayIsolated(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const flags = "--mode=bridge --ipv6"
	m := tunnelHosts(t, "10.99.0.%d", flags, flags)
	a, b := m[0], m[1]
	awaitOverlay(t, "sleeve2", a, b)
	pairs := networkPairs(a, b)

	requireQueries(t, pairs[0][0])
	waitFor(t, func() bool { // a host may be too slow to respond
		stdout, _, _ := a.weaver("trace", "shop-a", "blog-b")
		return strings.Contains(stdout, "is in network shop and db.blog.weave.local is in network blog")
	})
	waitFor(t, func() bool {
		stdout, _, _ := a.weaver("trace", "db.blog", pairs[1][1].addr(0).String())
		return strings.HasPrefix(stdout, "answered") && strings.Contains(stdout, " in blog on ")
	})

	// Without a daemon, with rules that were saved and loaded, and before the restarted daemon has a peer.
	var local [][2]*tenant
	for _, pair := range pairs {
		local = append(local, [2]*tenant{pair[0], a.tenant(pair[0].att.ID+"2", api.AttachRequest{Network: pair[0].att.Network})})
	}
	a.says("network", "expose", "shop")
	end(t, b.daemon, syscall.SIGKILL)
	end(t, a.daemon, syscall.SIGTERM)
	a.daemon = nil
	requireApart(t, local...)
	nfttest.Reload(t, a.Namespace)
	requireApart(t, local...)
	a.run(a.program)
	requireApart(t, local...)
	nfttest.Run(t, a.Namespace, "flush ruleset")
	waitFor(t, func() bool { return a.rules()["overweave-networks-weave prerouting"] > 0 })
	requireApart(t, local...)

	// The last release leaves the rules and the stored networks alone.
	before := a.says("network", "list")
	a.run(releasedWeaver(t))
	requireApart(t, local...)
	a.run(weaverPath(t))
	require.Equal(t, before, a.says("network", "list"))
	requireApart(t, local...)
}

// TestKernelNetworksNeedBridge checks that mode fastdp refuses named networks, and that its peers say so.
func TestKernelNetworksNeedBridge(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	m := tunnelHosts(t, "10.99.0.%d", "--mode=bridged_fastdp", "--mode=fastdp")
	m[0].says("network", "create", "shop")
	m[1].awaitOutput("shop", "network", "list")
	m[1].refuses("cannot isolate networks: mode fastdp", "attach", "--network", "shop", m[1].host.container("refused").Path())
	m[0].awaitOutput("not enforced on 02:00:00:00:00:02", "status")
}

// TestNetworkHost covers the commands, the names and the routing of one host, which has the last
// release as its peer.
func TestNetworkHost(t *testing.T) {
	t.Parallel()
	a, old := connected(t)
	a.args = slices.DeleteFunc(a.args, func(arg string) bool { return arg == "--no-dns" })
	old.use(releasedWeaver(t))
	common := []string{"--mode=bridge", "--ipalloc-init", "seed=02::1,02::2"}
	daemon := a.start(append(common, "--name", "02::1", "--expose", "--spoof-guard", "--resolv-conf", os.DevNull)...)
	old.start(append(common, "--name", "02::2", "10.0.0.1")...)
	require.NoError(t, a.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	a.nft(dropForwarded)
	waitFor(t, func() bool { r := a.report(); return len(r.Router.Peers) == 2 && len(r.Bridge.Addresses) > 0 })

	require.Equal(t, "10.33.0.0/16\n", a.says("network", "create", "blog", "--subnet", "10.33.0.0/16"))
	chosen := netip.MustParsePrefix(strings.TrimSpace(a.says("network", "create", "Shop")))
	require.Equal(t, 24, chosen.Bits())
	a.refuses("in use by 10.32.0.1", "network", "create", "low", "--subnet", "10.32.0.0/24")
	tenants := map[string]*tenant{}
	for _, name := range []string{"shop", "blog", ""} {
		tenants[name] = a.tenant("db-"+name, api.AttachRequest{Network: name, Names: []string{"db"}, DefaultRoute: true})
	}
	shop, blog, plain := tenants["shop"], tenants["blog"], tenants[""]
	spare := a.container("spare").Path()
	a.refuses("no such network", "attach", "--network", "shpo", spare)
	a.refuses("is in network blog", "attach", "--address", "10.33.0.9/12", spare)
	a.refuses("is not in network shop", "attach", "--network", "shop", "--address", "10.33.0.9/16", spare)
	a.refuses("belongs to another network", "attach", "--name", "more", shop.Path())
	a.refuses("in use by db-shop", "network", "remove", "shop")
	a.refuses("gateway of db-shop", "network", "hide", "shop")

	resolve := func(from *lab.Namespace, server netip.Addr, name string) (addrs []string) {
		var response *dns.Msg
		waitFor(t, func() bool { // a query times out after two seconds; the first response counts
			response = askDNS(t.Context(), from, netip.AddrPortFrom(server, 53).String(), name, dns.TypeA)
			return response != nil
		})
		for _, record := range response.Answer {
			addrs = append(addrs, record.(*dns.A).A.String())
		}
		return addrs
	}
	for _, c := range tenants {
		require.Equal(t, []string{c.addr(0).String()}, resolve(c.Namespace, c.att.Gateway, "db."))
		requireReach(t, a.Namespace, c.Namespace, c.addr(0))
		requireReach(t, c.Namespace, old.Namespace, netip.MustParseAddr("10.0.0.2")) // masqueraded
	}
	require.Empty(t, resolve(shop.Namespace, shop.att.Gateway, "db.blog.weave.local."))
	require.Empty(t, resolve(plain.Namespace, plain.att.Gateway, "db.blog.weave.local."))
	require.Equal(t, []string{shop.addr(0).String()}, resolve(a.Namespace, netip.MustParseAddr("127.0.0.1"), "db.shop.weave.local."))

	// The host routes nothing between networks, and nothing from outside into a network.
	requireNotRouted := func(from *lab.Namespace, via netip.Addr, to *tenant) {
		route := &netlink.Route{Dst: netlink.NewIPNet(to.addr(0).AsSlice()), Gw: via.AsSlice()}
		require.NoError(t, from.Do(func() error { return netlink.RouteAdd(route) }))
		requireNoDatagram(t, from, a.Namespace, to)
		require.NoError(t, from.Do(func() error { return netlink.RouteDel(route) }))
	}
	nfttest.Run(t, a.Namespace, "add chain ip filter FORWARD { policy accept; }")
	for _, pair := range [][2]*tenant{{shop, blog}, {shop, plain}, {plain, shop}} {
		requireNotRouted(pair[0].Namespace, pair[0].att.Gateway, pair[1])
	}
	requireNotRouted(old.Namespace, netip.MustParseAddr("10.0.0.1"), shop)

	// A second network gets a second interface, and its names become visible.
	require.True(t, strings.HasPrefix(a.says("attach", "--network", "blog", shop.Path()), "10.33."))
	requireReach(t, shop.Namespace, blog.Namespace, blog.addr(0))
	require.Equal(t, []string{blog.addr(0).String()}, resolve(shop.Namespace, shop.att.Gateway, "db.blog.weave.local."))

	pod := a.container("pod")
	result := a.runtime("pods", "1.1.0", map[string]any{"network": "blog"}).add(eth0("pod", pod.Path()))
	require.Equal(t, blog.att.Gateway.String(), result.IPs[0].Gateway.String())
	requireReach(t, pod, blog.Namespace, blog.addr(0))

	// The host's interface returns after a reboot, and goes with its network.
	iface := fmt.Sprintf("ow-%x", chosen.Addr().AsSlice())
	end(t, daemon, syscall.SIGKILL)
	at(t, a, iface, netlink.LinkDel)
	a.start(append(common, "--name", "02::1", "--expose", "--resolv-conf", os.DevNull)...)
	requireReach(t, a.Namespace, shop.Namespace, shop.addr(0))
	a.says("detach", "--id", "db-shop")
	a.says("network", "remove", "shop")
	waitFor(t, func() bool { return !slices.Contains(a.devices(), iface) })
	require.NotContains(t, a.says("network", "list"), "shop")
}

// requireNoDatagram checks that a datagram from one namespace does not reach a container, although a
// later datagram from another namespace does.
func requireNoDatagram(t *testing.T, blocked, allowed *lab.Namespace, to *tenant) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()
	l, err := to.ListenPacket("udp4", ":0")
	require.NoError(t, err)
	defer l.Close()
	address := netip.AddrPortFrom(to.addr(0), uint16(l.LocalAddr().(*net.UDPAddr).Port)).String()
	for _, from := range []*lab.Namespace{blocked, allowed} {
		conn, err := from.DialContext(ctx, "udp4", address)
		require.NoError(t, err)
		_, err = conn.Write([]byte(from.Name()))
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
	require.NoError(t, l.SetReadDeadline(time.Now().Add(waitAtMost)))
	buf := make([]byte, 100)
	n, _, err := l.ReadFrom(buf)
	require.NoError(t, err)
	require.Equal(t, allowed.Name(), string(buf[:n]))
}
