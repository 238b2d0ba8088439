package shortcut

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// ruleGrammar generates firewalls. Each $name is replaced with one of its alternatives.
var ruleGrammar = map[string][]string{
	"firewall": {"table $family t { chain sub { $rule; }; chain base { $hook; $body; }; }"},
	"family":   {"ip", "inet"},
	"hook":     {"type filter hook $where priority $priority"},
	"where":    {"prerouting", "input", "output", "postrouting"},
	"priority": {"-300", "0", "0", "600"},
	"body": {
		"$match drop", "policy drop; $match accept", "$rule; $rule", "policy drop; $rule; $rule",
		"$match jump sub; $rule", "$match goto sub; drop", "$match meta mark set 1; meta mark 1 drop",
	},
	"rule": {
		"$match $verdict", "$match counter $verdict", "$match counter", "udp dport $ports udp dport set 9",
		"ct state vmap { new : $verdict, established : $verdict }", "udp dport vmap { 53 : $verdict, $range : $verdict }",
	},
	"verdict": {"accept", "drop", "return"},
	"match": {
		"ip saddr $not $addr", "ip daddr $not $addr", "udp dport $not $ports", "udp dport $not $ports", "udp dport $order $port",
		"tcp dport $port", "udp sport $order 1024", "udp length $order 1000", "meta l4proto $not $protocol", "ip protocol $not $protocol",
		"ct state $state", "ct state $state", "iifname $not $device", "oifname $not $device", "iif $not $device", "oif $not $device",
		"meta mark $not 0", "ip frag-off & 0x3fff $not 0", "fib daddr type $not local", "ip saddr $addr udp dport $ports",
		"ip saddr . udp dport { 10.99.0.2 . $port, 10.0.0.1 . 1 }",
	},
	"not":      {"==", "!="},
	"order":    {"<", "<=", ">", ">="},
	"addr":     {"10.99.0.1", "10.99.0.2", "10.99.0.0/31", "10.0.0.0/8", "{ 10.99.0.2, 10.1.0.0/16 }"},
	"port":     {"6783", "6784", "6785"},
	"range":    {"6000-6783", "6783-6784", "6784-7000", "6785-65535"},
	"ports":    {"$port", "$range", "{ 53, $port }", "{ 53, $range }"},
	"protocol": {"udp", "tcp", "{ tcp, udp }"},
	"state":    {"new", "invalid", "established,related", "new,established", "{ new, established }", "!= new"},
	"device":   {"lo", "eth0"},
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func generate(r *rand.Rand, text string) string {
	return os.Expand(text, func(name string) string { return generate(r, pick(r, ruleGrammar[name]...)) })
}

// randomIptablesMatch returns a match in the encoding of iptables-nft.
func randomIptablesMatch(r *rand.Rand) []expr.Any {
	all, ports := [2]uint16{0, 0xffff}, pick(r, [2]uint16{1, udpPort - 1}, [2]uint16{1, udpPort}, [2]uint16{udpPort, 7000}, [2]uint16{1, 7000})
	udp := &xt.Udp{SrcPorts: pick(r, all, all, [2]uint16{1, 9}), DstPorts: ports, InvFlags: xt.UdpInvFlagset(r.IntN(4))}
	multiport := make(xt.Unknown, 48) // struct xt_multiport_v1
	multiport[0], multiport[1], multiport[32], multiport[47] = pick[byte](r, 0, 1, 1), 2, byte(r.IntN(2)), byte(r.IntN(2))
	_, _ = binary.Encode(multiport[2:], binary.NativeEndian, ports)
	var conntrack xt.ConntrackMtinfo3
	conntrack.MatchFlags, conntrack.InvertFlags, conntrack.StateMask = uint16(xt.ConntrackState), uint16(r.IntN(2)), uint16(r.IntN(16))
	addrtype := &xt.AddrTypeV1{Dest: uint16(pick(r, xt.AddrTypeLocal, xt.AddrTypeUnicast)), Flags: pick[xt.AddrTypeFlags](r, 0, 0, 2)}
	return pick(r,
		[]expr.Any{&expr.Match{Name: "udp", Info: udp}},
		[]expr.Any{&expr.Match{Name: "udp", Info: &xt.Udp{SrcPorts: all, DstPorts: all}}, &expr.Match{Name: "multiport", Rev: 1, Info: &multiport}},
		[]expr.Any{&expr.Match{Name: "conntrack", Rev: 3, Info: &conntrack}},
		[]expr.Any{&expr.Match{Name: "addrtype", Rev: 1, Info: addrtype}})
}

// installFirewall replaces the rules of a host with the rules for a seed, and describes them.
func (h *host) installFirewall(t *testing.T, seed uint64) string {
	r := rand.New(rand.NewPCG(seed, 0))
	if seed%4 != 0 {
		text := generate(r, "$firewall")
		h.command(t, "nft flush ruleset; "+text)
		return text
	}
	chain := nftables.Chain{Type: nftables.ChainTypeFilter, Priority: nftables.ChainPriorityFilter}
	chain.Hooknum = pick(r, nftables.ChainHookInput, nftables.ChainHookOutput)
	verdict := &expr.Verdict{Kind: expr.VerdictDrop}
	if r.IntN(2) == 0 {
		chain.Policy, verdict.Kind = new(nftables.ChainPolicyDrop), expr.VerdictAccept
	}
	match := randomIptablesMatch(r)
	h.command(t, "nft flush ruleset")
	h.addRule(t, nftables.TableFamilyIPv4, chain, append(match, verdict)...)
	return fmt.Sprintf("iptables match %+v", match[len(match)-1].(*expr.Match).Info)
}

// burst is the number of datagrams in a test of delivery. One is not enough, because the shortcut
// leaves a packet to the stack every second.
const burst = 4

// A probedPair is two hosts whose containers keep sending datagrams to each other.
type probedPair struct {
	*host // which has the firewall
	peer  *host
	conns [2]net.PacketConn

	mu      sync.Mutex
	arrived map[string][2]int // by payload: datagrams to the host, and from the host
}

func newProbedPair(t *testing.T, c Config) *probedPair {
	a, b := startHosts(t, c)
	p := &probedPair{host: a, peer: b, arrived: map[string][2]int{}}
	a.skipBridgeNetfilter(t)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	hosts := []*host{a, b}
	for i, h := range hosts {
		other := hosts[1-i]
		require.NoError(t, h.container.Do(func() error { // ARP would fail while a direction is blocked
			index := mustLink(device.DefaultInterface).Attrs().Index
			return netlink.NeighSet(&netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: other.addr.AsSlice(), HardwareAddr: other.mac[:]})
		}))
		conn, err := h.container.ListenPacket("udp4", netip.AddrPortFrom(h.addr, 9).String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		p.conns[i] = conn
		wg.Go(func() { p.receive(i) })
	}
	wg.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(poll) {
			p.send("background")
		}
	})
	return p
}

func (p *probedPair) receive(i int) {
	for buf := make([]byte, 100); ; {
		n, _, err := p.conns[i].ReadFrom(buf)
		if err != nil {
			return
		}
		p.mu.Lock()
		counts := p.arrived[string(buf[:n])]
		counts[i]++
		p.arrived[string(buf[:n])] = counts
		p.mu.Unlock()
	}
}

func (p *probedPair) send(payload string) {
	for i, conn := range p.conns {
		for range burst {
			_, _ = conn.WriteTo([]byte(payload), p.conns[1-i].LocalAddr()) // fails if a rule drops the packet
		}
	}
}

func (p *probedPair) delivered(payload string) [2]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.arrived[payload]
}

// TestSameDeliveryAsTheStack gives the same random firewalls to a host with the shortcut and to a host
// without it, while traffic flows. OVERWEAVE_SEEDS sets the number of firewalls.
func TestSameDeliveryAsTheStack(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables")
	t.Parallel()
	auto, off := newProbedPair(t, Config{}), newProbedPair(t, Config{})
	off.stop()
	off.peer.stop()
	auto.setDecapsulatesGSO(t, true)

	const sample = 160
	seeds := labtest.Seeds(t, sample, sample)
	paths, blocked := map[string]int{}, 0
	for _, seed := range seeds {
		rules, id := auto.installFirewall(t, seed), strconv.FormatUint(seed, 10)
		off.installFirewall(t, seed)
		path := auto.currentPath(t, auto.peer)
		paths[path]++
		auto.send(id)
		off.send(id)
		// The comparison may succeed before any datagram has been read, so it is repeated at the end.
		same := func() bool { return auto.delivered(id) == off.delivered(id) }
		require.Eventually(t, same, patience, time.Millisecond, "seed %d, path %s: %s", seed, path, rules)
	}
	for _, seed := range seeds {
		id := strconv.FormatUint(seed, 10)
		require.Eventually(t, func() bool { return auto.delivered(id) == off.delivered(id) }, patience, time.Millisecond, "seed %d", seed)
		if off.delivered(id) != [2]int{burst, burst} {
			blocked++
		}
	}
	t.Logf("%d of %d firewalls blocked packets; paths: %v", blocked, len(seeds), paths)

	// A replay of a few seeds need not reach every path.
	if len(seeds) < sample {
		return
	}
	require.Greater(t, blocked, len(seeds)/5)
	for _, path := range []string{"ebpf-direct", "ebpf-encap", "ebpf-decap"} {
		require.Greater(t, paths[path], len(seeds)/10, path)
	}
	require.Greater(t, auto.Decapsulated(auto.peer.name()).Frames, uint64(len(seeds)))
}

// TestBlockingAPeer adds rules without calling Refresh, so only the kernel's notification can end the
// direct path.
func TestBlockingAPeer(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables")
	t.Parallel()
	p := newProbedPair(t, Config{})
	p.setDecapsulatesGSO(t, true)
	for blocked, rule := range []string{"input priority 0; ip saddr", "output priority 0; ip daddr"} {
		p.command(t, "nft flush ruleset")
		require.Equal(t, "ebpf-direct", p.currentPath(t, p.peer))
		p.command(t, "nft table ip t { chain c { type filter hook "+rule+" 10.99.0.2 drop; }; }")
		require.Eventually(t, func() bool { return strings.Contains(p.LinkReason(p.peer.name()), "rule 1") }, patience, poll)
		p.send(rule)
		require.Eventually(t, func() bool { return p.delivered(rule)[1-blocked] == burst }, patience, poll)
		require.Zero(t, p.delivered(rule)[blocked])
	}
}
