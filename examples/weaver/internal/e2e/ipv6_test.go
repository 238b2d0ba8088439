package e2e

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const (
	underlay4 = "10.99.0.%d/24"
	underlay6 = "2001:db8:99::%d/64"
	range6    = "fd00:6::/64"
)

// threeInLine returns three hosts that connect only to the host in the middle, which relays.
func threeInLine(t *testing.T, underlay string, flags ...string) (hosts []*host) {
	l := labtest.New(t)
	sw, err := l.Switch("underlay")
	require.NoError(t, err)
	address := func(i int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf(underlay, i)) }
	for i := 1; i <= 3; i++ {
		h := addHost(t, l, address(i).Addr().String())
		_, err := sw.Join(h.Host, address(i))
		require.NoError(t, err)
		h.serveDNS()
		h.args = append(h.args, "--name", fmt.Sprintf("02::%d", i), "--nickname", fmt.Sprint("host", i), "--no-discovery", "--ipalloc-init", "seed=02::1,02::2,02::3")
		if h.args = append(h.args, flags...); i != 2 {
			h.args = append(h.args, address(2).Addr().String())
		}
		hosts = append(hosts, h)
	}
	return hosts
}

// TestPeerInsideTheIPv6Range checks that an exposed host stays connected to a peer that it reaches via
// its default route, at an address inside the range.
func TestPeerInsideTheIPv6Range(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	lan, err := l.Switch("lan")
	require.NoError(t, err)
	farAddr, gateway := netip.MustParseAddr("fd00:6::99"), netip.MustParsePrefix("2001:db8:99::2/64")
	exposed, far := addHost(t, l, "2001:db8:99::1"), addHost(t, l, farAddr.String())
	_, err = lan.Join(exposed.Host, netip.MustParsePrefix("2001:db8:99::1/64"))
	require.NoError(t, err)
	_, err = lan.Join(far.Host, gateway)
	require.NoError(t, err)
	addAddress(t, far.Namespace, "lo", farAddr, 128)
	require.NoError(t, exposed.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: gateway.Addr().AsSlice()}) }))
	far.start("--name", "02::2", "--no-discovery")

	const warning = "peer fd00:6::99 lies inside the range " + range6
	require.Contains(t, exposed.checked("--no-dns", "--ipalloc-range", range6, farAddr.String()), warning)
	require.Contains(t, exposed.checked("--no-dns", "--ipalloc-range", "2001:db8:99::/48"), "2001:db8:99::/48 overlaps with this host's route")
	pins := func() (routes []netlink.Route) {
		require.NoError(t, exposed.Do(func() (err error) {
			routes, err = netlink.RouteListFiltered(netlink.FAMILY_V6, &netlink.Route{Protocol: 83}, netlink.RT_FILTER_PROTOCOL)
			return err
		}))
		return routes
	}

	exposed.start("--name", "02::1", "--ipalloc-range", range6, farAddr.String())
	exposed.mustRun("expose")
	require.Len(t, pins(), 1)
	requireTransfer(t, exposed.Namespace, far.Namespace, farAddr)
	exposed.awaitPeer(farAddr.String())
	require.Contains(t, exposed.checked(), warning)
	exposed.mustRun("hide")
	require.Empty(t, pins())
}

// requireTransfer sends enough data over TCP to need full-size packets.
func requireTransfer(t *testing.T, from, to *lab.Namespace, at netip.Addr) {
	t.Helper()
	const size = 100_000
	l, err := to.Listen("tcp", netip.AddrPortFrom(at, 0).String())
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = conn.Write(make([]byte, size))
			_ = conn.Close()
		}
	}()
	waitFor(t, func() bool { // address resolution fails while the links are being established
		conn, err := from.DialContext(t.Context(), "tcp", l.Addr().String())
		if err != nil {
			return false
		}
		defer conn.Close()
		require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
		n, err := io.Copy(io.Discard, conn)
		require.NoError(t, err)
		require.EqualValues(t, size, n)
		return true
	})
}

// awaitName waits until the host's DNS server resolves a name to addr, and addr to the name.
func (h *host) awaitName(name string, addr netip.Addr) {
	h.t.Helper()
	has := func(question string, qtype uint16, want string) bool {
		response := askDNS(h.t.Context(), h.Namespace, "127.0.0.1:5353", question, qtype)
		return response != nil && len(response.Answer) == 1 && dns.Field(response.Answer[0], 1) == want
	}
	qtype := dns.TypeA
	if addr.Is6() {
		qtype = dns.TypeAAAA
	}
	reverse, err := dns.ReverseAddr(addr.String())
	require.NoError(h.t, err)
	waitFor(h.t, func() bool {
		return has(name+".weave.local.", qtype, addr.String()) && has(reverse, dns.TypePTR, name+".weave.local.")
	})
}

func (h *host) attachNamed(name string) (*lab.Namespace, api.Attachment) {
	h.t.Helper()
	c := h.container(name)
	return c, h.attach(api.AttachRequest{NetNS: c.Path(), ID: name, Names: []string{name}})
}

// families returns the IP versions of addresses, such as "46".
func families(addrs []netip.Prefix) (text string) {
	for _, addr := range addrs {
		text += map[bool]string{true: "4", false: "6"}[addr.Addr().Is4()]
	}
	return text
}

// testFamilies connects containers directly and through a relay, with each of their addresses.
func testFamilies(t *testing.T, underlay, overlay, want string, flags ...string) {
	hosts := threeInLine(t, underlay, flags...)
	for _, i := range []int{1, 0, 2} {
		hosts[i].start()
	}
	waitFor(t, func() bool {
		n := 0
		for _, h := range hosts {
			for _, c := range h.report().Router.Connections {
				if c.Link.Established && c.Link.Overlay == overlay {
					n++
				}
			}
		}
		return n == 4
	})
	first, att := hosts[0].attachNamed("c0")
	require.Equal(t, want, families(att.Addresses))
	for i, h := range hosts[1:] {
		name := fmt.Sprint("c", i+1)
		c, att := h.attachNamed(name)
		require.Equal(t, want, families(att.Addresses))
		for _, addr := range att.Addresses {
			requireTransfer(t, first, c, addr.Addr())
			hosts[0].awaitName(name, addr.Addr())
		}
	}
	for _, h := range hosts {
		require.Empty(t, h.report().Conflicts)
	}
}

// TestIPFamilies covers the combinations that TestDataPaths lacks, which sends both families over IPv4.
func TestIPFamilies(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	flags := map[string]string{"4": "--ipv6=false", "46": "--ipv6", "6": "--ipalloc-range=" + range6}
	for name, tt := range map[string]struct{ families, underlay string }{
		"IPv4 over IPv4": {"4", underlay4},
		"IPv6 over IPv4": {"6", underlay4},
		"IPv4 over IPv6": {"4", underlay6},
		"IPv6 over IPv6": {"6", underlay6},
		"both over IPv6": {"46", underlay6},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testFamilies(t, tt.underlay, "sleeve2", tt.families, "--mode=bridge", "--password=secret", flags[tt.families])
		})
	}
}

// TestIPFamiliesInVXLAN sends both families through the VXLAN ports of a Linux bridge, over IPv6.
func TestIPFamiliesInVXLAN(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	testFamilies(t, underlay6, "fastdp2", "46", "--mode=bridged_vxlan", "--ipv6")
}

// TestKernelIPFamilies sends both families through the tunnels of Open vSwitch, over IPv6.
func TestKernelIPFamilies(t *testing.T) {
	if labtest.RequireKernel(t, lab.OpenVSwitch) {
		testFamilies(t, underlay6, "fastdp2", "46", "--mode=fastdp", "--ipv6")
	}
}

// TestIPv6HostByHost enables IPv6 on two hosts that are connected only through a host without IPv6, and
// rolls one of them back and forward again.
func TestIPv6HostByHost(t *testing.T) {
	t.Parallel()
	released := releasedWeaver(t)
	hosts := threeInLine(t, underlay4, "--mode=bridge", "--expose")
	a, old, c := hosts[0], hosts[1], hosts[2]
	old.program = released
	old.start()
	daemon := a.start()
	c.start("--ipv6")
	web, before := a.attachNamed("web")
	db, dbAtt := c.attachNamed("db")
	require.Equal(t, "4", families(before.Addresses))
	require.Equal(t, "46", families(dbAtt.Addresses), "the first host with IPv6 needs no other")

	restart := func(program string, flags ...string) {
		end(t, daemon, syscall.SIGTERM)
		a.program = program
		daemon = a.start(flags...)
	}
	restart("", "--ipv6")
	both := a.attach(api.AttachRequest{NetNS: web.Path(), DefaultRoute: true}).Addresses
	require.Equal(t, before.Addresses[0], both[0])
	require.Equal(t, dbAtt.Addresses[1].Masked(), both[1].Masked())
	requireTransfer(t, web, db, dbAtt.Addresses[1].Addr())
	c.awaitName("web", both[1].Addr())

	restart(released, "--ipv6")
	require.Equal(t, both, a.attach(api.AttachRequest{NetNS: web.Path()}).Addresses)
	for _, addr := range dbAtt.Addresses {
		requireTransfer(t, web, db, addr.Addr())
	}

	restart("", "--ipv6")
	require.Equal(t, both, a.report().Attachments[0].Addresses)
	c.awaitName("web", both[1].Addr())
}

func (h *host) sysctl(name, value string) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error { return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0) }))
}

// TestIPv6Gateway routes for a container of the CNI plugin on a host that drops forwarded packets.
func TestIPv6Gateway(t *testing.T) {
	t.Parallel()
	l := labtest.New(t)
	h := addHost(t, l, "2001:db8::1")
	server, err := l.Host("server")
	require.NoError(t, err)
	uplink, far := netip.MustParsePrefix("2001:db8::1/64"), netip.MustParsePrefix("2001:db8::2/64")
	_, err = l.Link(h.Host, server, lab.LinkConfig{A: uplink, B: far})
	require.NoError(t, err)
	h.nft(func(c *nftables.Conn) {
		chain := forwardChain()
		chain.Table.Family, chain.Policy = nftables.TableFamilyIPv6, new(nftables.ChainPolicyDrop)
		c.AddTable(chain.Table)
		c.AddChain(chain)
	})
	h.args = slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" })
	h.args = append(h.args, "--mode=bridge", "--expose", "--no-masq-local", "--name=02::1", "--ipalloc-init=consensus=1")
	daemon := h.start("--ipalloc-range", range6+",10.32.0.0/12")

	pod := h.container("pod")
	require.NoError(t, pod.Do(func() error { // as Docker does for a container without an IPv6 network
		return os.WriteFile("/proc/sys/net/ipv6/conf/all/disable_ipv6", []byte("1"), 0)
	}))
	runtime, conf := h.runtime("net", "1.0.0", nil), eth0("pod", pod.Path())
	result := runtime.add(conf)
	require.NoError(t, pod.Do(func() error {
		list, err := netlink.AddrList(nil, netlink.FAMILY_V6)
		require.False(t, slices.ContainsFunc(list, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() && a.Flags&unix.IFA_F_TENTATIVE != 0 }))
		return err
	}))
	require.Len(t, result.IPs, 2)
	require.Len(t, result.Routes, 2)
	addr, gateway := netip.MustParsePrefix(result.IPs[0].Address.String()).Addr(), netip.MustParseAddr(result.IPs[0].Gateway.String())
	require.True(t, netip.MustParsePrefix("fd00:6::200:0:1:0/112").Contains(addr), addr)
	require.NoError(t, runtime.check(conf))
	requireCaller(t, addr, pod, h.Namespace, gateway)
	waitFor(t, func() bool { // the server answers on the host's IPv6 address, and does not forward this query
		reverse, _ := dns.ReverseAddr("fd00:6::99")
		response := askDNS(t.Context(), pod, netip.AddrPortFrom(gateway, 53).String(), reverse, dns.TypePTR)
		return response != nil && response.Rcode == dns.RcodeNameError
	})

	const noForwarding = "the host does not forward IPv6 packets, so containers and other networks cannot reach each other: " +
		"`sysctl -w net.ipv6.conf.all.forwarding=1` enables forwarding (an uplink that relies on router advertisements then needs accept_ra=2)"
	require.Contains(t, status.Problems(h.report()), noForwarding)
	h.sysctl("ipv6/conf/all/forwarding", "1")
	requireTransfer(t, pod, server.Namespace, far.Addr())
	requireCaller(t, uplink.Addr(), pod, server.Namespace, far.Addr())
	require.NoError(t, server.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: uplink.Addr().AsSlice()}) }))
	h.says("route", "unrestrict")
	requireCaller(t, far.Addr(), server.Namespace, pod, addr)

	runtime.del(conf)
	end(t, daemon, syscall.SIGTERM)
	h.start()
	waitFor(t, func() bool { return h.rules()["filter FORWARD"] == 1 }) // without IPv6, only the rule for bridged traffic stays
	require.NoError(t, h.Do(func() error {
		left, err := device.Addresses6("weave")
		require.Empty(t, left)
		return err
	}))
}

func TestIPv6Disabled(t *testing.T) {
	t.Parallel()
	h := newServer(t)
	h.sysctl("ipv6/conf/all/disable_ipv6", "1")
	h.fails("IPv6 is disabled on this host", "--ipalloc-range", range6)
	h.fails("for an IPv6-only network", "--ipalloc-range=", "--ipv6")
	h.fails("of the same IP family", "--ipalloc-range", range6+",fd00:7::/64")
	h.start("--ipv6", "--expose")
	att := h.attach(api.AttachRequest{NetNS: h.container("c").Path(), DefaultRoute: true})
	require.Equal(t, "4", families(att.Addresses))
	require.Contains(t, h.report().IPv6Off, "disable_ipv6")
}

// TestIPv6ClustersMerge connects two hosts that have each founded a cluster, and so chosen different
// prefixes. They settle on one prefix, and report the container that is left with the other.
func TestIPv6ClustersMerge(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := pair(t)
	for i, h := range []*host{a, b} {
		h.start("--mode=bridge", "--ipv6", "--expose", "--ipalloc-init=consensus=1", "--name", fmt.Sprintf("02::%d", i+1))
		h.attachNamed(fmt.Sprint("c", i))
	}
	prefix := func(h *host) netip.Prefix { return h.report().IPv6.Range }
	ofA := prefix(a)
	require.NotEqual(t, ofA, prefix(b))
	_, stderr, code := a.weaver("connect", "10.99.0.2")
	require.Zero(t, code, stderr)
	waitFor(t, func() bool { return prefix(a) == prefix(b) })
	loser := a
	if prefix(a) == ofA {
		loser = b
	}
	waitFor(t, func() bool {
		r := loser.report()
		return len(r.IPv6.Outdated) == 1 && slices.ContainsFunc(r.Bridge.Addresses, func(p netip.Prefix) bool { return r.IPv6.Range.Contains(p.Addr()) })
	})
	require.Contains(t, fmt.Sprint(status.Problems(loser.report())), "is not in the IPv6 range")
}

// TestIPv6DuplicateName lets two hosts with one peer name allocate the same address while they are
// apart. When they meet, one daemon must stop, and the other must report the conflict.
func TestIPv6DuplicateName(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := threeInLine(t, underlay4, "--mode=bridge", "--ipalloc-range", range6)
	original, hub, clone := hosts[0], hosts[1], hosts[2]

	// A new host would wait for its peers before it attaches a container.
	attachAlone := func(h *host, name string) api.Attachment {
		args := h.args
		h.args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return arg == "10.99.0.2" })
		daemon := h.start("--name=02::1")
		h.args = args

		_, att := h.attachNamed(name)
		end(t, daemon, syscall.SIGTERM)
		return att
	}
	first := attachAlone(original, "web")
	second := attachAlone(clone, "copy")
	require.Equal(t, first.Addresses, second.Addresses)

	hub.start()
	original.start()
	hub.awaitPeer("10.99.0.1")

	out, err := clone.command("--name=02::1").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "launch it with --name")
	waitFor(t, func() bool {
		return slices.ContainsFunc(hub.report().Conflicts, func(c api.Conflict) bool { return c.Kind == api.ConflictPeerName })
	})

	// Under a new name, the clone rejoins with its container, and both hosts report the address.
	clone.start()
	for _, h := range []*host{original, clone} {
		waitFor(t, func() bool {
			return slices.ContainsFunc(h.report().Conflicts, func(c api.Conflict) bool { return c.Subject == first.Addresses[0].Addr().String() })
		})
	}
}
