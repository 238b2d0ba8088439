package nodetest_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

// outsideNames are the records of the name server outside the overlay. The last name points to forbidden addresses.
var outsideNames = map[string][]string{
	"api.example.com.":   {"198.51.100.2", "2001:db8:1::2"},
	"a.cdn.example.net.": {"198.51.100.2", "198.51.100.3"},
	"b.cdn.example.net.": {"2001:db8:1::3"},
	"evil.example.com.":  {"10.40.0.11", "fd00:78:0:1::12"},
}

// TestVerdictsMatchPackets makes the same random requests on the real kernel and on a simulated host. After each request,
// exactly those packets must arrive that Network.Decide allows.
func TestVerdictsMatchPackets(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		random := rand.New(rand.NewPCG(78, uint64(len(w.network))))
		allowed, denied := 0, 0
		for range 60 {
			w.step(random)
			yes, no := w.compare(random)
			allowed, denied = allowed+yes, denied+no
		}
		require.Greater(t, min(allowed, denied), 500, "allowed %d, denied %d", allowed, denied)
		require.Empty(t, w.real.Status().Host.Faults)
	})
}

// twins are a real node and a simulated node with the same workloads.
type twins struct {
	*testing.T
	kernel     *kernel
	hosts      *nodetest.Network
	config     node.Config
	network    string
	real, fake *node.Node
	packets    *packets
	others     map[netip.Addr]string // the namespaces of the addresses outside the workloads; "" is the host
	history    []string
}

const twinCount = 5

func twinID(i int) string { return fmt.Sprint("w", i) }

func newTwins(t *testing.T, networkName string) *twins {
	w := &twins{T: t, kernel: newKernel(t), hosts: nodetest.NewNetwork(t, 0), network: networkName, packets: newPackets(t), others: map[netip.Addr]string{}}
	upstream := serveOutsideNames(t, w.hosts)
	w.config = node.Config{Password: "secret", Tune: func(s *node.Settings) {
		s.IPAM6.Range, s.ResolverAddr = netip.MustParsePrefix("fd00:78::/48"), "bridges"
		s.Resolver.Upstreams = func() []netip.AddrPort { return []netip.AddrPort{upstream} }
		if networkName == "" {
			s.IPAM.DefaultSubnet, s.IPAM6.DefaultSubnet = netip.MustParsePrefix("10.40.0.0/24"), netip.MustParsePrefix("fd00:78:0:1::/64")
		}
	}}
	w.addOutside()
	var err error
	w.fake, err = w.hosts.Host("a").Join(t.Context(), w.config)
	require.NoError(t, err)
	w.config.Dir = t.TempDir()
	w.real, err = node.Join(t.Context(), w.config)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, w.real.Close())
		require.NoError(t, node.Reset(context.Background(), w.config))
		require.NotContains(t, ruleset(t, "/proc/self/ns/net"), "overweave-access")
	})
	for _, n := range []*node.Node{w.real, w.fake} {
		if networkName != "" {
			_, err := n.Parts().Networks.Create(t.Context(), network.Network{Name: networkName, Subnet: netip.MustParsePrefix("10.40.0.0/24"), Subnet6: netip.MustParsePrefix("fd00:78:0:1::/64")})
			require.NoError(t, err)
		}
	}
	for i := range twinCount {
		path, _ := w.kernel.netNS(twinID(i))
		w.hosts.Host("a").AddNetNS(path)
		w.packets.listen(path)
		w.attach(i, node.Request{})
	}
	first, _ := w.real.Workload(twinID(0))
	w.others[first.Gateway], w.others[first.Gateway6] = "", ""
	w.packets.listen("")
	return w
}

// addOutside connects the host to a machine outside the overlay. The machine has public addresses on the host's LAN, and
// is the router to further public addresses.
func (w *twins) addOutside() {
	path, _ := w.kernel.netNS("outside")
	ip := func(netns, script string) {
		require.NoError(w, inNamespace(netns, func() error {
			cmd := exec.Command("ip", "-batch", "-")
			cmd.Stdin = strings.NewReader(script)
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		}))
	}
	ip("", "link set lo up\nlink add outside up type veth peer name eth0 netns "+path+"\n"+
		"addr add 198.51.100.1/24 dev outside\naddr add 2001:db8:1::1/64 dev outside nodad\n"+
		"addr add 11.0.0.1/24 dev outside\naddr add 2a00:1::1/64 dev outside nodad\n"+
		"route add 12.0.0.0/24 via 11.0.0.2\nroute add 2a00:2::/64 via 2a00:1::2\n")
	w.hosts.Host("a").SetOnLinkRoutes(netip.MustParsePrefix("11.0.0.0/24"), netip.MustParsePrefix("2a00:1::/64"))
	ip(path, "link set eth0 up\naddr add 198.51.100.2/24 dev eth0\naddr add 198.51.100.3/24 dev eth0\n"+
		"addr add 2001:db8:1::2/64 dev eth0 nodad\naddr add 2001:db8:1::3/64 dev eth0 nodad\n"+
		"addr add 11.0.0.2/24 dev eth0\naddr add 2a00:1::2/64 dev eth0 nodad\n"+
		"addr add 12.0.0.2/32 dev eth0\naddr add 2a00:2::2/128 dev eth0 nodad\n")
	w.Cleanup(func() { ip("", "link del outside\n") })
	// The rules must not depend on the sysctls of br_netfilter.
	for name, value := range map[string]string{"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "bridge/bridge-nf-call-iptables": "0", "bridge/bridge-nf-call-ip6tables": "0"} {
		before, err := os.ReadFile("/proc/sys/net/" + name)
		require.NoError(w, errors.Join(err, os.WriteFile("/proc/sys/net/"+name, []byte(value), 0)))
		w.Cleanup(func() { require.NoError(w, os.WriteFile("/proc/sys/net/"+name, before, 0)) })
	}
	for _, addr := range []string{"198.51.100.2", "198.51.100.3", "2001:db8:1::2", "2001:db8:1::3", "11.0.0.2", "2a00:1::2", "12.0.0.2", "2a00:2::2"} {
		w.others[netip.MustParseAddr(addr)] = path
	}
	w.packets.listen(path)
}

func serveOutsideNames(t *testing.T, hosts *nodetest.Network) netip.AddrPort {
	for name, texts := range outsideNames {
		var addrs []netip.Addr
		for _, text := range texts {
			addrs = append(addrs, netip.MustParseAddr(text))
		}
		hosts.SetOutsideName(name, time.Hour, addrs...)
	}
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	serving.Go(func() {
		query := make([]byte, 1500)
		for n, client, err := conn.ReadFrom(query); err == nil; n, client, err = conn.ReadFrom(query) {
			_, _ = conn.WriteTo(outsideAnswer(t, query[:n]), client)
		}
	})
	t.Cleanup(func() { _ = conn.Close(); serving.Wait() })
	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func outsideAnswer(t *testing.T, query []byte) []byte {
	var m dnsmessage.Message
	if !assert.NoError(t, m.Unpack(query)) {
		return nil
	}
	m.Response, m.RecursionAvailable = true, true
	q := m.Questions[0]
	for _, text := range outsideNames[strings.ToLower(q.Name.String())] {
		header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 3600}
		if addr := netip.MustParseAddr(text); addr.Is4() && q.Type == dnsmessage.TypeA {
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: addr.As4()}})
		} else if addr.Is6() && q.Type == dnsmessage.TypeAAAA {
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AAAAResource{AAAA: addr.As16()}})
		}
	}
	reply, err := m.Pack()
	assert.NoError(t, err)
	return reply
}

func (w *twins) attach(i int, r node.Request) {
	r.ID, r.NetNS, r.Network, r.DefaultRoute = twinID(i), filepath.Join(w.kernel.names, twinID(i)), w.network, true
	r.Addresses = []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.40.0.1%d/24", i)), netip.MustParsePrefix(fmt.Sprintf("fd00:78:0:1::1%d/64", i))}
	for _, n := range []*node.Node{w.real, w.fake} {
		_, err := n.Attach(w.Context(), r)
		require.NoError(w, err)
	}
}

func randomList(t *testing.T, random *rand.Rand, outbound bool) *allow.List {
	peers := []string{"web", "db", "WEB.weave.local", "api", "any", "10.40.0.0/24", "10.40.0.12/31", "10.40.0.1", "[fd00:78:0:1::12/127]", "198.51.100.3", "[2001:db8::/32]", allow.Internet, allow.Host}
	if outbound {
		peers = append(peers, "api.example.com", "*.example.net", "*.example.com", "*", allow.Internet)
	}
	var rules []string
	for range random.IntN(5) {
		rules = append(rules, oneOf(random, peers...)+oneOf(random, "", ":80", ":80/tcp", ":81-90/udp", ":79-81", "/icmp", "/sctp"))
	}
	if len(rules) == 0 {
		rules = []string{oneOf(random, "any", "any", "none")}
	}
	list := mustParse(t, strings.Join(rules, ","))
	if outbound && list != nil {
		list.Refuse = random.IntN(3) == 0
	}
	return list
}

// step makes one random request on both nodes.
func (w *twins) step(random *rand.Rand) {
	i := random.IntN(twinCount)
	id, from, to := twinID(i), randomList(w.T, random, false), randomList(w.T, random, true)
	names, service := oneOf(random, nil, []string{"web"}, []string{"db"}, []string{"web", "db"}), oneOf(random, "", "", "api")
	health := oneOf(random, "", node.Unhealthy)
	switch random.IntN(8) {
	case 0:
		w.history = append(w.history, fmt.Sprint("attach ", id, " ", names, service, " from ", from, " to ", to))
		require.NoError(w, errors.Join(w.real.Detach(w.Context(), id), w.fake.Detach(w.Context(), id)))
		w.attach(i, node.Request{Names: names, Service: service, AllowFrom: from, AllowTo: to})
	case 1:
		w.history = append(w.history, "restart")
		require.NoError(w, w.real.Close())
		var err error
		w.real, err = node.Join(w.Context(), w.config)
		require.NoError(w, err)
	default:
		w.history = append(w.history, fmt.Sprint("update ", id, " ", names, service, " from ", from, " to ", to))
		for _, n := range []*node.Node{w.real, w.fake} {
			require.NoError(w, n.Update(w.Context(), id, func(edit *node.Workload) error {
				edit.Names, edit.Service, edit.Health, edit.AllowFrom, edit.AllowTo = names, service, health, from, to
				return nil
			}))
		}
	}
	name := oneOf(random, slices.Sorted(maps.Keys(outsideNames))...)
	w.history = append(w.history, "resolve "+name+" in "+id)
	real, _ := w.real.Workload(id)
	fake, _ := w.fake.Workload(id)
	require.Equal(w, w.hosts.Host("a").Resolve(fake, name), resolveAt(w.T, real, name), w.history)
}

// simulated translates a connection for the simulated host, whose own IPv6 address differs.
func (w *twins) simulated(c allow.Connection) allow.Connection {
	real, _ := w.real.Workload(twinID(0))
	fake, _ := w.fake.Workload(twinID(0))
	for _, end := range []*netip.Addr{&c.Source, &c.Destination} {
		if *end == real.Gateway6 {
			*end = fake.Gateway6
		}
	}
	return c
}

// compare sends packets between random ends, and returns how many were allowed and denied.
func (w *twins) compare(random *rand.Rand) (allowed, denied int) {
	places := maps.Clone(w.others)
	for _, workload := range w.real.Workloads() {
		places[workload.Addresses[0].Addr()], places[workload.Addresses[1].Addr()] = workload.NetNS, workload.NetNS
	}
	addrs := slices.SortedFunc(maps.Keys(places), netip.Addr.Compare)
	for range 250 {
		c := allow.Connection{Source: oneOf(random, addrs...), Destination: oneOf(random, addrs...), Protocol: oneOf(random, allow.TCP, allow.UDP, allow.SCTP, allow.ICMP)}
		outside := func(addr netip.Addr) bool { return w.others[addr] != "" }
		_, fromOther := w.others[c.Source]
		_, toOther := w.others[c.Destination]
		if c.Source.Is4() != c.Destination.Is4() || c.Source == c.Destination || outside(c.Source) || fromOther && toOther {
			continue
		}
		if c.Protocol != allow.ICMP {
			c.Port = oneOf[uint16](random, 79, 80, 81, 90, 91)
		} else if c.Source.Is6() {
			c.Protocol = icmpv6
		}
		d := w.hosts.Decide(w.simulated(c))
		require.Equal(w, d.Denied, w.real.Decide(c).Denied, "%s after %q", c, w.history)
		w.packets.send(places[c.Source], c, d)
		if d.Denied {
			denied++
		} else {
			allowed++
		}
	}
	w.packets.verify(w.history)
	return allowed, denied
}
