package hostnet_test

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// tc runs a command of tc on the host. An underscore stands for a space within an argument.
func tc(t *testing.T, command string) string {
	t.Helper()
	args := strings.Fields(command)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "_", " ")
	}
	out, err := exec.Command(labtest.RequireTool(t, "tc", "iproute2"), args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// backstopState lists the tc filters of some devices, and the routing rules with their tables.
func backstopState(t *testing.T, devices ...string) (state string) {
	for _, device := range devices {
		state += tc(t, "filter show dev "+device+" ingress") + tc(t, "filter show dev "+device+" egress")
	}
	for line := range strings.Lines(ip(t, nil, "rule show", "route show table all")) {
		if strings.Contains(line, " 6783") { // the numbers of our tables start like that
			state += line
		}
	}
	return state
}

func enableForwarding(t *testing.T) {
	for _, setting := range []string{"ipv4/ip_forward", "ipv6/conf/all/forwarding"} {
		require.NoError(t, os.WriteFile("/proc/sys/net/"+setting, []byte("1"), 0))
	}
}

// A tenant is a container that listens on a UDP port.
type tenant struct {
	*lab.Namespace
	conn      net.PacketConn
	addr, all string // its address, and the broadcast address of its subnet
	addr6     string
}

// newTenant attaches the container 10.N.0.HOST, whose gateway is 10.N.0.1. N is 32 for the default network.
func newTenant(t *testing.T, h *hostnet.Host, port, n, host string) tenant {
	x := tenant{Namespace: newNetNS(t), addr: "10." + n + ".0." + host, all: "255.255.255.255", addr6: "fd00:" + n + "::" + host}
	a := hostnet.Attachment{
		Port: port, NetNS: x.Path(), Addresses: prefixes(x.addr+"/24", x.addr6+"/64"),
		Gateway: netip.MustParseAddr("10." + n + ".0.1"), Gateway6: netip.MustParseAddr("fd00:" + n + "::1"),
	}
	var err error
	if own := prefixes("10."+n+".0.1/24", "fd00:"+n+"::1/64"); n == "32" {
		err = h.Expose(hostnet.Exposure{Addresses: own})
	} else {
		a.Network = a.Addresses[0].Masked()
		_, _, err = h.ExposeNetwork(t.Context(), a.Network, own)
	}
	require.NoError(t, err)
	_, err = h.Attach(t.Context(), a)
	require.NoError(t, err)
	x.conn, err = x.ListenPacket("udp", ":7000")
	require.NoError(t, err)
	t.Cleanup(func() { _ = x.conn.Close() })
	return x
}

// heardBy sends a broadcast, and a datagram to both addresses of each tenant. It returns for each other
// tenant how many of them it has received.
func (x tenant) heardBy(t *testing.T, tenants ...tenant) (counts []int) {
	send := func(to string) {
		_, err := x.conn.WriteTo([]byte(x.addr), &net.UDPAddr{IP: net.ParseIP(to), Port: 7000})
		require.NoError(t, err)
	}
	send(x.all)
	for _, other := range tenants {
		send(other.addr)
		send(other.addr6)
	}
	for _, other := range tenants {
		n, buf := 0, make([]byte, 100)
		for require.NoError(t, other.conn.SetReadDeadline(time.Now().Add(300*time.Millisecond))); n < 3; {
			size, _, err := other.conn.ReadFrom(buf)
			if err != nil {
				break
			}
			if string(buf[:size]) == x.addr {
				n++
			}
		}
		counts = append(counts, n)
	}
	return counts
}

func TestIsolationSurvivesAFlush(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables, lab.IPv6Rules) {
		return
	}
	for name, tt := range map[string]struct {
		noBackstop bool
		crossing   int
	}{"backstop": {}, "no backstop": {true, 3}} {
		t.Run(name, func(t *testing.T) {
			c := hostnet.Config{Networks: allNetworks, IPv6: true, NoBackstop: tt.noBackstop}
			h, stop := start(t, c)
			enableForwarding(t)
			plain, web, db := newTenant(t, h, "plain", "32", "2"), newTenant(t, h, "web", "33", "2"), newTenant(t, h, "db", "34", "2")
			peer := newTenant(t, h, "peer", "33", "3")
			// wg-quick adds the first rule. Hosts with VRFs move the local table to the end.
			ip(t, nil, "rule add priority 100 table main suppress_prefixlength 0", "rule add priority 99 table local", "rule add priority 98 table 7", "rule del priority 0")
			defer ip(t, nil, "rule add priority 0 table local", "rule del priority 98", "rule del priority 99", "rule del priority 100")
			eventually(t, "our rules come first", func() bool { return tt.noBackstop || ip(t, nil, "rule show priority 97 iif ow-0a220000") != "" })
			stop()
			defer start(t, c) // which cleans up
			nfttest.Run(t, nil, "flush ruleset")
			// Without rules, some packets wait for neighbour discovery.
			eventually(t, "a member reaches its network", func() bool { return web.heardBy(t, peer)[0] == 3 })
			for _, from := range [][]tenant{{web, plain, db}, {plain, web, db}} {
				if tt.noBackstop { // this shows that the test can see the packets
					eventually(t, "the networks are open", func() bool { return from[0].heardBy(t, from[1])[0] == tt.crossing })
				} else {
					require.Equal(t, []int{0, 0}, from[0].heardBy(t, from[1:]...))
				}
			}
			if !tt.noBackstop {
				requireNoReflection(t, web, db)
			}
			listen(t, nil, ":53")
			require.True(t, connects(web.Namespace, "10.32.0.1:53"), "the host's own addresses stay reachable")
		})
	}
}

// requireNoReflection makes a member send a datagram to its gateway with the address of another network's member.
func requireNoReflection(t *testing.T, from, victim tenant) {
	host, err := net.ListenPacket("udp", ":7001")
	require.NoError(t, err)
	defer host.Close()
	ip(t, from.Namespace, "addr add "+victim.addr+"/32 dev ethwe", "addr add "+victim.addr6+"/128 dev ethwe nodad")
	for _, source := range []string{victim.addr, victim.addr6, from.addr} {
		conn, err := from.ListenPacket("udp", net.JoinHostPort(source, "0"))
		require.NoError(t, err)
		gateway := map[bool]string{false: "10.33.0.1", true: "fd00:33::1"}[strings.Contains(source, ":")]
		_, err = conn.WriteTo(nil, &net.UDPAddr{IP: net.ParseIP(gateway), Port: 7001})
		require.NoError(t, errors.Join(err, conn.Close()))
	}
	require.NoError(t, host.SetReadDeadline(time.Now().Add(30*time.Second)))
	_, source, err := host.ReadFrom(nil)
	require.NoError(t, err)
	require.Equal(t, from.addr, source.(*net.UDPAddr).IP.String(), "the host would respond to a forged address")
}

func TestBackstopIsRepaired(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables, lab.IPv6Rules) {
		return
	}
	h, _ := start(t, hostnet.Config{Networks: allNetworks, IPv6: true})
	newTenant(t, h, "plain", "32", "2")
	newTenant(t, h, "web", "33", "2")
	ip(t, nil, "link add foreign master weave type veth peer name foreign-end")
	t.Cleanup(func() { ip(t, nil, "link del foreign") })
	state := func() string { return backstopState(t, "plain", "web", "weave", "foreign") }
	eventually(t, "every port has filters", func() bool { return strings.Count(state(), "direct-action") == 7 })
	want := state()
	fields := strings.Fields(ip(t, nil, "rule show priority 6783 iif weave"))
	table := fields[slices.Index(fields, "lookup")+1]
	for _, damage := range []string{
		"tc qdisc del dev web clsact",
		"tc filter del dev plain egress",
		"tc filter del dev weave ingress",
		"tc qdisc del dev foreign clsact",
		"ip rule del priority 6783 iif ow-0a210000",
		"ip route flush table " + table,
		"ip route del blackhole 10.33.0.0/24 table " + table,
	} {
		before := h.Status().Repairs
		if command, ok := strings.CutPrefix(damage, "tc "); ok {
			tc(t, command)
		} else {
			ip(t, nil, strings.TrimPrefix(damage, "ip "))
		}
		eventually(t, damage, func() bool { return h.Status().Repairs > before })
		require.Equal(t, want, state(), damage)
	}
	require.Empty(t, h.Status().Unbacked)

	tc(t, "filter add dev web ingress priority 1 bpf direct-action bytecode 1,6_0_0_0")
	if lab.TCX.Probe() == nil {
		eventually(t, "the checks move to tcx", func() bool { return !strings.Contains(tc(t, "filter show dev web ingress"), "pref 67") })
		require.Empty(t, h.Status().Unbacked)
	} else {
		eventually(t, "an earlier filter is reported", func() bool { return strings.Contains(h.Status().Unbacked, "port web: ") })
	}

	ip(t, nil, "link set foreign nomaster")
	eventually(t, "a device that has left the bridge loses its filters", func() bool { return !strings.Contains(tc(t, "qdisc show dev foreign"), "clsact") })
}

func TestBackstopOnlyWithNetworks(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	var exist atomic.Bool
	h, stop := start(t, hostnet.Config{Networks: allNetworks, NetworksExist: exist.Load, NoRAGuard: true})
	attach(t, h, "plain", "10.32.0.2/12")
	attach(t, h, "shaped", "10.32.0.3/12")
	tc(t, "qdisc add dev shaped ingress")
	filters := func() int { return strings.Count(backstopState(t, "plain", "weave"), "direct-action") }
	require.Zero(t, filters())

	exist.Store(true)
	h.WakeTasks()
	eventually(t, "the filters appear", func() bool { return filters() == 3 })
	if lab.TCX.Probe() != nil {
		eventually(t, "the gap is reported", func() bool { return strings.Contains(h.Status().Unbacked, "port shaped: ") })
		require.Contains(t, h.Status().Unbacked, "ingress qdisc")
	}
	require.Empty(t, h.Status().Faults)

	exist.Store(false)
	h.WakeTasks()
	eventually(t, "the gap is no longer reported", func() bool { return h.Status().Unbacked == "" })
	attach(t, h, "later", "10.32.0.4/12")
	require.NotContains(t, tc(t, "qdisc show dev later"), "clsact")
	require.Equal(t, 3, filters(), "the filters wait for the next network")

	stop()
	defer start(t, hostnet.Config{}) // which cleans up
	require.Zero(t, filters())
	require.NotContains(t, tc(t, "qdisc show"), "clsact")
	require.Contains(t, tc(t, "qdisc show dev shaped"), "qdisc ingress")
	require.Empty(t, tc(t, "filter show dev shaped ingress"))
}

func TestRemovingTheRulesLeavesNothing(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	c := hostnet.Config{Networks: allNetworks, IPv6: true}
	h, stop := start(t, c)
	newTenant(t, h, "web", "33", "2")
	require.NotEmpty(t, backstopState(t))
	stop()
	defer start(t, c) // which cleans up
	require.NoError(t, wiring.RemoveRules(hostnet.DefaultBridge))
	require.Empty(t, backstopState(t, "web", "weave"))
	require.NotContains(t, nfttest.Run(t, nil, "list tables"), "overweave")
}

// A failed call for an existing port must not leave the port with the rules that the call has asked for.
func TestFailedAttachRestoresTheRules(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	h, _ := start(t, hostnet.Config{Networks: allNetworks, SpoofGuard: true})
	web := newTenant(t, h, "web", "33", "2")
	want := nfttest.List(t, nil)
	for _, a := range []hostnet.Attachment{
		{Port: "web", NetNS: web.Path(), Network: shop, Addresses: prefixes("10.33.0.2/24"), Router: true, Gateway: netip.MustParseAddr("10.33.0.9")},
		{Port: "web", NetNS: newNetNS(t).Path(), Network: shop, Addresses: prefixes("10.33.0.7/24")},
		{Port: "web", NetNS: web.Path(), Network: bank, Addresses: prefixes("10.34.0.2/24")},
		{Port: "new", NetNS: "/nonexistent", Network: bank, Addresses: prefixes("10.34.0.2/24")},
	} {
		_, err := h.Attach(t.Context(), a)
		require.Error(t, err, "%+v", a)
		require.Equal(t, want, nfttest.List(t, nil), "%+v", a)
	}
}

// TestCopiedMAC plays a container runtime that gives a new interface the MAC address of another member.
func TestCopiedMAC(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables, lab.IPv6Rules) {
		return
	}
	h, _ := start(t, hostnet.Config{Networks: allNetworks, IPv6: true})
	web := newTenant(t, h, "web", "33", "2")
	copied, addrs := net.HardwareAddr{0x02, 0x77, 10, 33, 0, 9}, prefixes("10.33.0.3/24")
	own, err := h.Prepare(t.Context(), hostnet.Attachment{Port: "app", Interface: "inner", MAC: copied, Addresses: addrs, Network: addrs[0].Masked()})
	require.NoError(t, err)
	require.Equal(t, "02:77:0a:21:00:03", own.String())

	app := tenant{Namespace: newNetNS(t), addr: "10.33.0.3", all: "10.33.0.255"}
	ip(t, nil, "link set inner netns "+app.Path())
	ip(t, app.Namespace, "link set inner address "+copied.String(), "addr add 10.33.0.3/24 brd + dev inner", "addr add fd00:33::3/64 dev inner nodad", "link set inner up")
	app.conn, err = app.ListenPacket("udp", ":7000")
	require.NoError(t, err)
	defer app.conn.Close()
	require.Equal(t, []int{0}, app.heardBy(t, web))

	require.NoError(t, device.ReplaceMAC(app.Path(), "app", own))
	eventually(t, "the member reaches its network", func() bool { return app.heardBy(t, web)[0] == 3 })
	linkLocal := ip(t, app.Namespace, "addr show dev inner scope link")
	require.Contains(t, linkLocal, "fe80::77:aff:fe21:3/64")
	require.NotContains(t, linkLocal, "fe21:9")
}
