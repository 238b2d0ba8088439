package shortcut

import (
	"encoding/binary"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// command runs nft, ip or tc on a host, once for each line.
func (h *host) command(t *testing.T, lines string) {
	t.Helper()
	for line := range strings.Lines(lines) {
		args := strings.Fields(line)
		debianPackage := "iproute2"
		if args[0] == "nft" { // nft would take a negative priority for an option
			debianPackage, args = "nftables", []string{"nft", strings.Join(args[1:], " ")}
		}
		out, err := h.Command(t.Context(), labtest.RequireTool(t, args[0], debianPackage), args[1:]...).CombinedOutput()
		require.NoError(t, err, "%s\n%s", line, out)
	}
}

// skipBridgeNetfilter makes the IP hooks see only the tunnel packets.
func (h *host) skipBridgeNetfilter(t *testing.T) {
	h.do(t, func() error {
		for _, name := range []string{"iptables", "ip6tables"} {
			_ = os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+name, []byte("0"), 0) // missing without br_netfilter
		}
		return nil
	})
}

// setDecapsulatesGSO overrides the probe of the kernel, so that a test has the same result on all kernels.
func (h *host) setDecapsulatesGSO(t *testing.T, works bool) {
	h.mu.Lock()
	h.kernel.(*engine).decapsulatesGSO.Store(works)
	h.mu.Unlock()
	h.Refresh(t.Context())
}

// currentPath returns the path to another host once all changes so far have taken effect.
func (h *host) currentPath(t *testing.T, other *host) (path string) {
	t.Helper()
	for deadline := time.Now().Add(patience); path == ""; path, _ = h.Link(other.name()) {
		require.True(t, time.Now().Before(deadline), h.Status().Reason)
		h.Refresh(t.Context())
	}
	return path
}

func TestSettingsThatNeedTheStack(t *testing.T) {
	labtest.Heavy(t)
	a, b := newHosts(t, Config{})
	a.skipBridgeNetfilter(t)
	a.setDecapsulatesGSO(t, true)
	input := func(rules string) string {
		return "nft table inet t { set s { type ipv4_addr; }; chain c { type filter hook input priority 0; " + rules + "; }; }"
	}
	filter := func(device, hook string) string {
		return "tc qdisc add dev " + device + " clsact\ntc filter add dev " + device + " " + hook + " u32 match u32 0 0"
	}
	const flush, flushPolicies, deleteRule = "nft flush ruleset", "ip xfrm policy flush", "ip rule del pref 7"
	for _, c := range []struct{ do, undo, path, reason string }{
		{input("counter; ip saddr 10.99.0.3 drop"), flush, "ebpf-direct", ""},
		{input("policy drop; ct state vmap { established : accept, invalid : drop }; udp dport 6783-6784 accept"), flush, "ebpf-direct", ""},
		{input("policy drop; ct state new accept"), flush, "ebpf-encap", "the policy of"},
		{input("counter; log"), flush, "ebpf-encap", `rule 2 in chain "c" of table inet "t"`},
		{input("limit rate 9/second accept"), flush, "ebpf-encap", "rule 1"},
		{input("ip saddr @s drop"), flush, "ebpf-encap", "rule 1"},
		{"ip xfrm policy add dst 10.99.0.2 dir out tmpl proto esp", flushPolicies, "ebpf-decap", "IPsec"},
		{"ip xfrm policy add src 0.0.0.0/0 dir in action block", flushPolicies, "ebpf-encap", "IPsec"},
		{"ip xfrm policy add dst 10.98.0.0/16 dir out tmpl proto esp", flushPolicies, "ebpf-direct", ""},
		{"ip xfrm policy setdefault in block", "ip xfrm policy setdefault in accept", "ebpf", "default IPsec"},
		{"ip rule add pref 7 dport 6784 prohibit", deleteRule, "ebpf", "routing rule 7"},
		{"ip rule add pref 7 to 10.99.0.2 prohibit", deleteRule, "ebpf", "prohibit route or rule"},
		{"ip route add blackhole 10.99.0.2", "ip route del 10.99.0.2", "ebpf", "blackhole route or rule"},
		{"ip rule add pref 7 not ipproto tcp prohibit", deleteRule, "ebpf", ""},
		{"ip rule add pref 7 fwmark 1 prohibit", deleteRule, "ebpf-direct", ""},
		{"ip rule add pref 9 lookup local\nip rule del pref 0\nip rule add pref 7 iif eth0 prohibit", deleteRule, "ebpf-encap", "rejects packets"},
		{"ip route add 10.99.0.2 nexthop via 10.99.0.3 nexthop via 10.99.0.4", "ip route del 10.99.0.2", "ebpf", "several next hops"},
		{filter("eth0", "ingress"), "tc qdisc del dev eth0 clsact", "ebpf-encap", "eth0 has a tc ingress filter"},
		{filter("eth0", "egress"), "tc qdisc del dev eth0 clsact", "ebpf-direct", ""},
		{filter("vxlan", "ingress"), "tc qdisc del dev vxlan clsact", "ebpf-encap", "tc filter"},
		{filter("vxlan", "egress"), "tc qdisc del dev vxlan clsact", "ebpf-decap", "tc filter"},
		{"tc qdisc add dev vxlan root pfifo", "tc qdisc del dev vxlan root", "ebpf-decap", "queueing discipline"},
	} {
		a.command(t, c.do)
		require.Equal(t, c.path, a.currentPath(t, b), "%s: %s", c.do, a.LinkReason(b.name()))
		require.Eventually(t, func() bool { return strings.Contains(a.LinkReason(b.name()), c.reason) }, patience, poll, c.do)
		a.command(t, c.undo)
		require.Equal(t, "ebpf-direct", a.currentPath(t, b), c.undo)
	}

	// A translation outlives its rule. The second rule keeps NAT switched on.
	const nat = "nft add table ip t; flush table ip t; table ip t { chain c { type nat hook postrouting priority 0; "
	a.command(t, nat+"udp dport 6784 masquerade to :999-1023; }; }")
	require.Equal(t, "ebpf-decap", a.currentPath(t, b))
	_, err := dial(t, a.Namespace, netip.AddrPortFrom(b.underlay, udpPort)).Write([]byte{0})
	require.NoError(t, err)
	a.command(t, nat+"udp dport 53 masquerade; }; }")
	require.Equal(t, "ebpf-decap", a.currentPath(t, b))
}

func TestUplinkQueueSeesDirectPackets(t *testing.T) {
	labtest.Heavy(t)
	a, b := newHosts(t, Config{})
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	a.command(t, "tc qdisc add dev eth0 root pfifo limit 0")
	require.Contains(t, []string{"ebpf-direct", "ebpf-encap"}, a.currentPath(t, b))
	for range burst {
		require.False(t, answers(conn, 1, poll))
	}
}

// Test32BitProgramUsesTheStack runs in `make test-386`. A program that cannot list the IPsec policies must not bypass them.
func Test32BitProgramUsesTheStack(t *testing.T) {
	if prereq.CheckXFRMABI() == nil {
		t.Skip("this program can list the IPsec policies")
	}

	a, b := newHosts(t, Config{})
	require.Equal(t, "ebpf", a.currentPath(t, b))
	require.Contains(t, a.LinkReason(b.name()), "64-bit build")
}

func TestOnlySendingIsDirect(t *testing.T) {
	if err := prereq.CheckXFRMABI(); err != nil {
		t.Skip("no direction bypasses the IP stack: ", err)
	}

	a, b := newHosts(t, Config{})
	requireStack := func(reason string) {
		t.Helper()
		require.Equal(t, "ebpf-encap", a.currentPath(t, b))
		require.Contains(t, a.LinkReason(b.name()), reason)
		before := a.Decapsulated(b.name())
		transfer(t, b, a)
		require.Equal(t, before, a.Decapsulated(b.name()))
	}
	a.setDecapsulatesGSO(t, false)
	requireStack("this kernel")
	a.setDecapsulatesGSO(t, true)
	require.Equal(t, "ebpf-direct", a.currentPath(t, b))

	pass, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, -1), asm.Return()}})
	require.NoError(t, err)
	defer pass.Close()
	var other link.Link
	a.do(t, func() (err error) {
		other, err = link.AttachTCX(link.TCXOptions{Interface: mustLink(a.uplink).Attrs().Index, Program: pass, Attach: ebpf.AttachTCXIngress})
		return err
	})
	defer other.Close()
	requireStack("tcx")
}

// setChecksum corrects the checksum of the IPv4 header in a frame.
func setChecksum(frame []byte) []byte {
	header, sum := frame[overlay.HeaderLen:][:20], 0
	clear(header[10:12])
	for word := range slices.Chunk(header, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(header[10:], ^uint16((sum-1)%0xffff+1))
	return frame
}

func TestOuterHeaders(t *testing.T) {
	const tos, ipLength, ipChecksum, udpLength = 15, 17, 25, 39
	near, far := overlay.MAC{2, 0, 0, 0, 0, 1}, overlay.MAC{2, 0, 0, 0, 0, 2}
	v := newVerdicts(t, []*isolatedPort{{}, {mac: near, index: loopback}})
	v.addRemote(far)
	ip := append([]byte{8, 0, 0x45, 0, 0, 60, 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0, 10, 32, 0, 1, 10, 32, 0, 2}, make([]byte, 40)...)

	received := slices.Concat(near[:], far[:], ip)
	require.True(t, v.decapsulates(received))
	for _, field := range []int{ipLength, ipChecksum, udpLength} {
		packet := tunnelPacket(received)
		if packet[field]++; field != ipChecksum {
			setChecksum(packet)
		}
		require.False(t, v.redirects(v.programs.Decapsulate, loopback, packet), "byte %d is wrong", field)
	}

	for inner, outer := range map[byte]byte{0xb8: 0, 0xb9: 1, 2: 2, 3: 2} {
		run := ebpf.RunOptions{Data: slices.Concat(far[:], near[:], ip)}
		run.Data[tos] = inner
		require.Eventually(t, func() bool { // a sampled frame is not encapsulated
			run.DataOut = make([]byte, 512)
			_, err := v.programs.Send.Run(&run)
			return err == nil && len(run.DataOut) > len(run.Data)
		}, patience, time.Millisecond)
		require.Equal(t, outer, run.DataOut[tos])
		require.Equal(t, setChecksum(slices.Clone(run.DataOut)), run.DataOut)
	}
	require.NoError(t, v.err)
}
