package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// internet is a lab with a public network, 198.51.100.0/24, on which the host "hub" has the address 1.
type internet struct {
	t       *testing.T
	lab     *lab.Lab
	public  *lab.Switch
	flags   []string
	hub     *host
	daemons int
}

func newInternet(t *testing.T, flags ...string) *internet {
	n := &internet{t: t, lab: labtest.New(t), flags: flags}
	var err error
	n.public, err = n.lab.Switch("public")
	require.NoError(t, err)
	n.hub = n.publicHost("hub", 1)
	return n
}

func (n *internet) publicHost(nickname string, number int) *host {
	h := addHost(n.t, n.lab, fmt.Sprint("198.51.100.", number))
	join(n.t, n.public, h)
	return n.launch(h, nickname)
}

func (n *internet) launch(h *host, nickname string) *host {
	n.daemons++
	h.start(append([]string{
		"--mode", "bridge", "--nickname", nickname, "--name", fmt.Sprint("0a::", n.daemons), "--ipalloc-init", "seed=0a::1", "198.51.100.1",
	}, n.flags...)...)
	return h
}

// natRouter is a Linux NAT router like those in homes. Its LAN is 192.168.NUMBER.0/24, and its public
// address is 198.51.100.NUMBER. It does not hairpin.
type natRouter struct {
	*host
	internet *internet
	number   int
	lan      *lab.Switch
	wan      string // the device
	hosts    int
}

// The ways in which a router chooses external ports.
var (
	keepPorts   = []expr.Any{&expr.Masq{}}
	randomPorts = []expr.Any{&expr.Masq{FullyRandom: true}}
	port20000   = []expr.Any{
		&expr.Immediate{Register: 1, Data: binaryutil.BigEndian.PutUint16(20000)},
		&expr.Immediate{Register: 2, Data: []byte{198, 51, 100, 12}},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegProtoMin: 1, RegAddrMin: 2, Specified: true},
	}
)

func (n *internet) router(number int, masquerade []expr.Any) *natRouter {
	r := &natRouter{host: addHost(n.t, n.lab, fmt.Sprint("198.51.100.", number)), internet: n, number: number}
	r.wan = join(n.t, n.public, r.host).Device(r.Host)
	var err error
	r.lan, err = n.lab.Switch(fmt.Sprint("lan", number))
	require.NoError(n.t, err)
	_, err = r.lan.Join(r.Host, netip.PrefixFrom(r.inside(1), 24))
	require.NoError(n.t, err)
	require.NoError(n.t, r.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) }))
	r.configure(masquerade, nil)
	return r
}

func (r *natRouter) inside(host int) netip.Addr {
	return netip.AddrFrom4([4]byte{192, 168, byte(r.number), byte(host)})
}

// configure replaces the router's rules. UDP is masqueraded as given, and forwarded packets that match
// drop are dropped, unless drop is nil.
func (r *natRouter) configure(masquerade, drop []expr.Any) {
	onWAN := func(key expr.MetaKey) []expr.Any {
		return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: []byte(r.wan + "\x00")}}
	}
	dropped := []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}
	r.nft(func(c *nftables.Conn) {
		table := c.AddTable(&nftables.Table{Name: "router", Family: nftables.TableFamilyIPv4})
		c.FlushTable(table)
		add := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, rule ...[]expr.Any) {
			chain := c.AddChain(&nftables.Chain{Name: name, Table: table, Type: kind, Hooknum: hook, Priority: nftables.ChainPriorityFilter})
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(rule...)})
		}
		add("out", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, onWAN(expr.MetaKeyOIFNAME), anyUDP, masquerade)
		add("out", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, onWAN(expr.MetaKeyOIFNAME), keepPorts)
		add("in", nftables.ChainTypeFilter, nftables.ChainHookInput, onWAN(expr.MetaKeyIIFNAME), dropped)
		if drop != nil {
			add("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, drop, dropped)
		}
	})
}

var anyUDP = []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{unix.IPPROTO_UDP}}}

// packetsTo matches the packets to the public address of a router.
func packetsTo(r *natRouter) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Cmp{Register: 1, Data: []byte{198, 51, 100, byte(r.number)}},
	}
}

// reboot makes the router forget its connections, and choose ports differently from now on.
func (r *natRouter) reboot(masquerade []expr.Any) {
	r.configure(masquerade, nil)
	require.NoError(r.t, r.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
}

// launch starts a daemon on a new host behind the router.
func (r *natRouter) launch(nickname string) *host { return r.internet.launch(r.newHost(), nickname) }

// newHost returns a new host behind the router, without a daemon.
func (r *natRouter) newHost() *host {
	r.hosts++
	h := addHost(r.t, r.internet.lab, r.inside(10+r.hosts).String())
	join(r.t, r.lan, h)
	require.NoError(r.t, h.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: r.inside(1).AsSlice()}) }))
	return h
}

// streamBetween starts a TCP stream from a container named "from" on a to a container named "to" on b.
func streamBetween(a, b *host) *labtest.Stream {
	from, to := a.container("from"), b.container("to")
	a.attach(api.AttachRequest{NetNS: from.Path(), ID: "from"})
	addr := b.attach(api.AttachRequest{NetNS: to.Path(), ID: "to"}).Addresses[0].Addr()
	return labtest.NewStream(a.t, from, to, addr)
}

// awaitPath waits until the path to a peer is as described by [paths.Path.String].
func (h *host) awaitPath(nickname, want string) (found paths.Path) {
	h.t.Helper()
	done := false
	defer func() {
		if !done {
			h.t.Logf("path to %s: %s: %s", nickname, found, found.Reason)
		}
	}()
	waitFor(h.t, func() bool {
		for _, p := range paths.Of(h.report()) {
			if p.Nickname == nickname {
				found = p
			}
		}
		return found.String() == want
	})
	done = true
	return found
}

// awaitOutput waits until the output of a command contains text.
func (h *host) awaitOutput(text string, args ...string) {
	h.t.Helper()
	var out string
	defer func() {
		if !strings.Contains(out, text) {
			h.t.Logf("weaver %s does not print %q:\n%s", args, text, out)
		}
	}()
	waitFor(h.t, func() bool {
		out, _, _ = h.weaver(args...)
		return strings.Contains(out, text)
	})
}

func (h *host) awaitMetric(pattern string) {
	h.t.Helper()
	series := regexp.MustCompile(pattern)
	waitFor(h.t, func() bool { return series.MatchString(get(h.t, h.socket(), "/metrics")) })
}

// awaitBypass waits until the stream makes progress without passing through the hub.
func (n *internet) awaitBypass(s *labtest.Stream) {
	n.t.Helper()
	received := func() (bytes uint64) {
		for _, c := range n.hub.report().Router.Connections {
			for _, l := range c.Links {
				bytes += l.Received.Bytes
			}
		}
		return bytes
	}
	waitFor(n.t, func() bool {
		before := received()
		s.GoOn()
		return received()-before < 1000 // GoOn takes several times that
	})
}

// TestNATPair follows one TCP stream from the relay to a direct path, and through the reboot of a router.
func TestNATPair(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	n := newInternet(t, "--password", "a password for the NAT tests")
	routerA, routerB := n.router(11, keepPorts), n.router(12, keepPorts)
	routerA.configure(keepPorts, packetsTo(routerB))
	routerB.configure(keepPorts, packetsTo(routerA))
	a, b := routerA.launch("a"), routerB.launch("b")
	stream := streamBetween(a, b)
	waitFor(t, func() bool { return a.awaitPath("b", "relayed via hub").EndToEnd })
	a.awaitOutput("encrypted from end to end, so not visible here", "trace", "from", "to")
	a.requireStreamed("/topology", `"detour":"relayed via hub"`)

	routerA.configure(keepPorts, nil)
	routerB.configure(keepPorts, nil)
	require.Equal(t, "198.51.100.12:6783", a.awaitPath("b", "direct").Link.Remote.String())
	n.awaitBypass(stream)
	a.awaitOutput("end to end  sleeve2 to 198.51.100.12:6783", "status", "paths")
	a.awaitOutput("direct path through NAT to 198.51.100.12:6783", "trace", "from", "to")
	a.awaitOutput("cone NAT: peers see this host at 198.51.100.11:6783", "check")
	a.awaitMetric(`weaver_path_state\{host="b",.*state="established",via=""\} 1`)
	a.awaitMetric(`weaver_nat_type\{type="cone"\} 1`)
	n.hub.awaitMetric(`weaver_nat_type\{type="none"\} 1`)

	routerB.reboot(port20000)
	waitFor(t, func() bool { return a.awaitPath("b", "direct").Link.Remote.String() == "198.51.100.12:20000" })
	n.awaitBypass(stream)
}

func TestNATSymmetric(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	n := newInternet(t, "--password", "a password for the NAT tests")
	n.publicHost("second", 2) // it takes two observers to recognize a symmetric NAT
	a, b := n.router(11, keepPorts).launch("a"), n.router(12, randomPorts).launch("b")
	waitFor(t, func() bool { nat := b.report().NAT; return nat != nil && nat.Type == "symmetric" })
	b.awaitOutput("symmetric NAT: each peer sees this host at another port of 198.51.100.12", "check")
	stream := streamBetween(a, b)
	a.awaitPath("b", "direct")
	b.awaitPath("a", "direct")
	n.awaitBypass(stream)
}

func TestNATSameLAN(t *testing.T) {
	t.Parallel()
	n := newInternet(t, "--password", "a password for the NAT tests")
	router := n.router(11, keepPorts)
	a, b := router.launch("a"), router.launch("b")
	stream := streamBetween(a, b)
	require.Equal(t, "192.168.11.12:6783", a.awaitPath("b", "direct").Link.Remote.String())
	n.awaitBypass(stream)
}

// Host a can only open TCP connections. Host b is behind another NAT, so the hub relays between TCP and UDP.
func TestNATBlocksUDP(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	n := newInternet(t, "--password", "a password for the NAT tests")
	hotel := n.router(11, keepPorts)
	hotel.configure(keepPorts, anyUDP)
	a, b := hotel.launch("a"), n.router(12, keepPorts).launch("b")
	stream := streamBetween(a, b)
	require.True(t, a.awaitPath("hub", "over TCP").Link.Encrypted)
	waitFor(t, func() bool { return a.awaitPath("b", "relayed via hub over TCP").EndToEnd })
	a.awaitOutput("over TCP: sleeve2: no answer from 198.51.100.1:6783 (UDP)", "status", "connections")
	a.awaitOutput("over TCP, because no UDP path works", "trace", "from", "to")
	a.awaitOutput("hub is reachable over TCP but not over UDP, so frames take the slower TCP connection", "check")
	a.requireStreamed("/topology", `"detour":"over TCP"`)
	a.awaitMetric(`weaver_link_up\{host="hub",overlay="tcp",.*\} 1`)

	hotel.configure(keepPorts, nil)
	a.awaitPath("hub", "direct")
	stream.GoOn()
}

func TestOnlyTCPWithoutPassword(t *testing.T) {
	t.Parallel()
	n := newInternet(t)
	a := addHost(t, n.lab, "198.51.100.2")
	join(t, n.public, a)
	a.dropInput(true)
	stream := streamBetween(n.launch(a, "a"), n.hub)
	a.awaitPath("hub", "over TCP")
	n.hub.awaitPath("a", "over TCP")
	stream.GoOn()
}
