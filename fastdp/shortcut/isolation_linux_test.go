package shortcut

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/fastdp/shortcut/internal/program"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/mesh/overlay"
)

// isolationRange contains the networks of TestIsolationAgrees. They are adjacent and of different sizes,
// so that a wrong mask shows.
var isolationRange = netip.MustParsePrefix("10.32.0.0/12")

// An isolatedPort is a port of the test's bridge. The first port is the uplink.
type isolatedPort struct {
	name    string
	mac     overlay.MAC  // of the container
	network netip.Prefix // zero in the default network
	index   int
	socket  int // a packet socket on the other end of the veth pair
}

func memberMAC(addr string) overlay.MAC { return overlay.MAC(netmac.For(netip.MustParseAddr(addr))) }

// TestIsolationAgrees gives the same random frames to the four implementations of network isolation: the
// nftables rules and the tc backstop on a real bridge, the eBPF programs in the kernel, and the function that stations call.
//
// A station must accept exactly the frames that the bridge delivers to a container in the same network. The
// programs cannot drop a frame, only redirect it or leave it to the bridge. So they must never redirect a
// frame that the bridge drops, and they must redirect the ordinary IP packets that the bridge delivers.
func TestIsolationAgrees(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	shop, blog, wiki := netip.MustParsePrefix("10.39.255.0/24"), netip.MustParsePrefix("10.39.254.192/26"), netip.MustParsePrefix("10.40.0.0/15")
	ports := []*isolatedPort{
		{name: "vethwe-uplink", mac: overlay.MAC{2, 0, 0, 0, 0, 1}},
		{name: "plain", mac: overlay.MAC{2, 0x42, 10, 39, 255, 1}},
		{name: "outside", mac: memberMAC("10.48.0.1")}, // has the members' prefix, but is not in the range
		{name: "shop1", mac: memberMAC("10.39.255.1"), network: shop},
		{name: "shop2", mac: memberMAC("10.39.255.254"), network: shop},
		{name: "blog", mac: memberMAC("10.39.254.255"), network: blog},
		{name: "wiki", mac: memberMAC("10.40.0.1"), network: wiki},
	}
	newFloodingBridge(t, h.Namespace, ports)
	programs := newVerdicts(t, ports)
	for seed, name := range []string{"as installed", "saved and reloaded", "with the backstop", "only the backstop"} {
		switch seed {
		case 1:
			nfttest.Reload(t, h.Namespace)
		case 2:
			addBackstop(t, h.Namespace, ports[1:])
		case 3:
			nfttest.Run(t, h.Namespace, "flush ruleset")
		}
		r, seen := rand.New(rand.NewPCG(uint64(seed), 0)), map[string]int{}
		// The kernel keeps frames in order only on one CPU.
		require.NoError(t, h.Do(func() error {
			restore, err := pinToCPU()
			if err != nil {
				return err
			}
			defer restore()
			for serial := range uint32(10000) {
				from, frame, ordinary := randomFrame(r, ports, serial)
				delivered, err := flood(ports, from, frame)
				if err == nil {
					err = compareVerdicts(programs, ports, from, frame, ordinary, delivered, seen)
				}
				if err != nil {
					return fmt.Errorf("frame %d from %s: %w\n% x", serial, from.name, err, frame)
				}
			}
			return nil
		}), name)
		t.Log(name, seen)
		for _, outcome := range []string{"station true", "station false", "query", "send true", "send false", "receive true", "receive false", "decapsulate true"} {
			require.Greater(t, seen[outcome], 20, "the random frames rarely lead to %q", outcome)
		}
	}
}

// compareVerdicts returns an error if a station or a program disagrees with the bridge, which has delivered
// a frame to some ports. It counts the outcomes in seen.
func compareVerdicts(v *verdicts, ports []*isolatedPort, from *isolatedPort, frame []byte, ordinary bool, delivered map[*isolatedPort]bool, seen map[string]int) error {
	uplink, destination, source := ports[0], overlay.MAC(frame[:6]), overlay.MAC(frame[6:12])
	// The programs leave frames with the members' prefix to the bridge even outside the range.
	undecided := func(mac overlay.MAC) bool {
		a := netmac.Addr(mac[:])
		return a.IsValid() && !isolationRange.Contains(a)
	}
	check := func(name string, redirected, want bool) error {
		seen[fmt.Sprint(name, " ", redirected)]++
		if redirected != want && (redirected || ordinary && !undecided(source) && !undecided(destination)) {
			return fmt.Errorf("redirected by the %s program: %v; delivered by nftables: %v", name, redirected, want)
		}
		return nil
	}
	var errs []error
	for _, to := range ports[1:] {
		if to == from || destination != to.mac && destination[0]&1 == 0 { // a station ignores other hosts' unicast
			continue
		}
		// A station gets a container's frame only if the container's host has let the frame out.
		admitted := (from == uplink || delivered[uplink]) && netmac.Admits(frame, isolationRange, to.network)
		seen[fmt.Sprint("station ", admitted)]++
		if admitted != delivered[to] {
			errs = append(errs, fmt.Errorf("accepted by a station in the place of %s: %v; delivered by nftables: %v", to.name, admitted, delivered[to]))
		}
		if to.network.IsValid() && !to.network.Contains(netmac.Addr(source[:])) && delivered[to] {
			seen["query"]++
			if from != uplink {
				errs = append(errs, fmt.Errorf("a container outside the network has reached %s", to.name))
			}
		}
		if from == uplink && destination == to.mac {
			v.addRemote(source)
			errs = append(errs, check("receive", v.receives(frame), delivered[to]))
			if _, remote := v.state.Remote[source]; remote {
				errs = append(errs, check("decapsulate", v.decapsulates(frame), delivered[to]))
			}
		}
	}
	if from != uplink && destination[0]&1 == 0 && v.addRemote(destination) {
		// The program handles only the addresses that the bridge has learned on the port.
		sent := v.sends(from, frame)
		if sent || source == from.mac && (from.network.IsValid() || !netmac.Addr(destination[:]).IsValid()) {
			errs = append(errs, check("send", sent, delivered[uplink]))
		}
	}
	return errors.Join(append(errs, v.err)...)
}

// randomFrame returns a frame and the port at which it enters the bridge. The frame ends with its serial
// number. It is ordinary if it carries a well-formed UDP datagram.
func randomFrame(r *rand.Rand, ports []*isolatedPort, serial uint32) (from *isolatedPort, frame []byte, ordinary bool) {
	from = ports[max(0, r.IntN(len(ports)+4)-4)]
	near := func(mac overlay.MAC) overlay.MAC { // often just inside or outside a network or the range
		if bit := 8 + r.IntN(40); r.IntN(5) > 0 {
			mac[bit/8] ^= 0x80 >> (bit % 8)
		}
		return mac
	}
	source, destination := near(ports[r.IntN(len(ports))].mac), ports[1+r.IntN(len(ports)-1)].mac
	if from != ports[0] && r.IntN(4) > 0 {
		source = from.mac
	}
	kind := r.IntN(len(payloads))
	switch x := r.IntN(5); {
	case x < 2:
		groups := []overlay.MAC{{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, {1, 0, 0x5e, 0, 0, 1}, {0x33, 0x33, 0, 0, 0, 1}, {3, 0x77, 10, 39, 255, 1}}
		destination = groups[r.IntN(len(groups))]
	case x < 4 && from == ports[0]:
		source, kind = near(destination), r.IntN(2)
	case x < 4:
		destination, kind = near(source), r.IntN(2)
	}
	payload := slices.Clone(payloads[kind])
	ordinary = kind < 2
	for r.IntN(2) == 0 {
		switch ordinary = false; r.IntN(8) {
		case 0:
			payload = payload[:6+r.IntN(len(payload)-5)] // long enough to keep the trailer out of a VLAN tag
		case 1:
			payload = slices.Concat([]byte{0x81, 0, 0, byte(r.IntN(2))}, payload) // a VLAN tag
		case 2, 3, 4:
			payload[r.IntN(min(len(payload), 12))] ^= 1 << r.IntN(8) // the EtherType, lengths and fragmentation
		default:
			payload[r.IntN(len(payload))] = []byte{0, 1, 2, 0x11, 44, 0x45, 0x46, 58, 130, 0xff}[r.IntN(10)]
		}
	}
	return from, binary.BigEndian.AppendUint32(slices.Concat(destination[:], source[:], payload, []byte(trailer)), serial), ordinary
}

// trailer distinguishes the test's frames from the kernel's frames.
const trailer = "isolated"

// payloads start with the EtherType. They are two UDP datagrams, an IGMP query, an MLD query and an ARP request.
var payloads = [][]byte{
	slices.Concat([]byte{8, 0, 0x45, 0, 0, 60, 0, 0, 0, 0, 64, 17, 0, 0, 10, 32, 0, 1, 10, 32, 0, 2, 0, 1, 0, 2, 0, 40, 0, 0}, make([]byte, 32)),
	slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, 17, 64}, address("fd32::1"), address("fd32::2"), []byte{0, 1, 0, 2, 0, 8, 0, 1}),
	slices.Concat([]byte{8, 0, 0x46, 0xc0, 0, 36, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 224, 0, 0, 1, 0x94, 4, 0, 0, 0x11}, make([]byte, 11)),
	slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, 36, 0, 1}, address("fe80::ffff:0:0:1"), address("ff02::1"), []byte{58, 0, 5, 2, 0, 0, 1, 0, 130}, make([]byte, 27)),
	slices.Concat([]byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, make([]byte, 20)),
}

func address(s string) []byte { return netip.MustParseAddr(s).AsSlice() }

// newFloodingBridge creates a bridge with the isolation rules. The bridge learns no addresses, so it offers
// every frame to every port, and only the rules decide where the frame arrives.
func newFloodingBridge(t *testing.T, host *lab.Namespace, ports []*isolatedPort) {
	var filtered []checks.Port
	require.NoError(t, host.Do(func() error {
		for _, family := range []string{"iptables", "ip6tables", "arptables"} { // br_netfilter would drop malformed packets
			if err := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+family, []byte("0"), 0); !errors.Is(err, os.ErrNotExist) {
				require.NoError(t, err)
			}
		}
		br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridge, Flags: net.FlagUp}, MulticastSnooping: new(false)}
		require.NoError(t, netlink.LinkAdd(br))
		for i, p := range ports {
			veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: p.name, MasterIndex: br.Index}, PeerName: fmt.Sprint("end", i)}
			require.NoError(t, netlink.LinkAdd(veth))
			end := mustLink(veth.PeerName)
			require.NoError(t, errors.Join(netlink.LinkSetLearning(veth, false), netlink.LinkSetUp(end), netlink.LinkSetUp(veth)))
			fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
			require.NoError(t, err)
			t.Cleanup(func() { _ = unix.Close(fd) })
			all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
			require.NoError(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: end.Attrs().Index}))
			require.NoError(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(int64(poll)))))
			p.index, p.socket = veth.Index, fd
			filtered = append(filtered, checks.Port{Name: p.name, Network: p.network})
		}
		table := nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0)
		require.NoError(t, table.Replace(func(b *nft.Batch) { nftchecks.Isolation(b, isolationRange, slices.Values(filtered), false) }))
		_, err := flood(ports, ports[0], slices.Concat(ports[1].mac[:], ports[0].mac[:], payloads[0], []byte(trailer+"wait"))) // until all ports forward
		return err
	}))
}

func addBackstop(t *testing.T, host *lab.Namespace, ports []*isolatedPort) {
	k := tchook.NewKeeper(bridge)
	require.NoError(t, host.Do(func() error {
		for _, p := range ports {
			checked := checks.Port{Range: isolationRange, Network: p.network}
			if _, err := k.SetChecks(tchook.Port{Name: p.name, Index: p.index}, tcchecks.Sent(checked), tcchecks.Received(checked)); err != nil {
				return err
			}
		}
		return k.Gaps()
	}))
}

// pinToCPU keeps the calling thread on one CPU until restore is called.
func pinToCPU() (restore func(), err error) {
	var before, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return nil, err
	}
	for cpu := 0; one.Count() == 0; cpu++ {
		if before.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	return func() { _ = unix.SchedSetaffinity(0, &before) }, unix.SchedSetaffinity(0, &one)
}

// flood sends a frame into the bridge, and returns the ports that it has left through. To know that the
// frame will not arrive any more, it then sends each port a frame that the rules allow.
func flood(ports []*isolatedPort, from *isolatedPort, frame []byte) (map[*isolatedPort]bool, error) {
	delivered, id, buf := map[*isolatedPort]bool{}, frame[len(frame)-len(trailer)-4:], make([]byte, 2048)
	if _, err := unix.Write(from.socket, frame); err != nil {
		return nil, err
	}
	for _, to := range ports {
		sender, source := ports[0], to.mac
		if to == sender {
			sender, source = ports[1], ports[1].mac
		}
		mark := slices.Concat(to.mac[:], source[:], []byte{0x88, 0xb5}, id, []byte(to.name))
		for deadline, err := time.Now().Add(patience), error(unix.EAGAIN); ; {
			if errors.Is(err, unix.EAGAIN) {
				_, _ = unix.Write(sender.socket, mark) // lost until the ports forward
			}
			var n int
			if n, err = unix.Read(to.socket, buf); err == nil && bytes.Equal(buf[:n], mark) {
				break
			} else if time.Now().After(deadline) {
				return nil, fmt.Errorf("an allowed frame has not reached %s", to.name)
			}
			delivered[to] = delivered[to] || err == nil && bytes.HasSuffix(buf[:n], id)
		}
	}
	return delivered, nil
}

// verdicts runs the eBPF programs on single frames. The engine fills their maps as it does in production.
type verdicts struct {
	*engine
	err error // of any call so far
}

const loopback, tunnelMark = 1, 7

// remoteTunnel leads to all remote addresses. The loopback device stands in for its device and its uplink.
var remoteTunnel = fastdp.RemoteMAC{
	Peer: 2, Device: loopback, Local: netip.MustParseAddr("10.99.0.1"), Remote: netip.MustParseAddrPort("10.99.0.2:6784"), VNI: vni, Plain: true,
}

func newVerdicts(t *testing.T, ports []*isolatedPort) *verdicts {
	programs, err := program.Load()
	if errors.Is(err, unix.EPERM) {
		labtest.Unavailable(t, err)
	}
	require.NoError(t, err)
	t.Cleanup(programs.Close)
	e := &engine{
		Shortcut: new(Shortcut), programs: programs, fdb: map[overlay.MAC]int{},
		devices: devices{bridge: netDevice{forwards: true}, ports: map[int]netDevice{loopback: {forwards: true}}},
		locals:  map[overlay.MAC]program.Container{}, remotes: map[overlay.MAC]program.Tunnel{},
		routes: map[path]route{pathOf(remoteTunnel): {uplink: loopback, nextHop: remoteTunnel.Remote.Addr()}},
	}
	for _, p := range ports[1:] {
		e.fdb[p.mac], e.devices.ports[p.index] = p.index, netDevice{forwards: true, container: true}
		if p.network.IsValid() {
			e.networks = distinct(append(e.networks, p.network))
		}
	}
	e.syncTables()
	require.NoError(t, e.setSubnets([]netip.Prefix{subnet, subnet6}))
	require.NoError(t, programs.Enable(time.Hour, tunnelMark))
	return &verdicts{engine: e}
}

// addRemote makes mac the only address behind the tunnel. It reports false if a local container has mac.
func (v *verdicts) addRemote(mac overlay.MAC) bool {
	_, local := v.fdb[mac]
	v.state.Remote = nil
	if !local {
		v.state.Remote = map[overlay.MAC]fastdp.RemoteMAC{mac: remoteTunnel}
	}
	v.syncTables()
	v.err = errors.Join(v.err, v.tableErr)
	return !local
}

func (v *verdicts) sends(from *isolatedPort, frame []byte) bool {
	return v.redirects(v.programs.Send, from.index, frame)
}

func (v *verdicts) receives(frame []byte) bool {
	return v.redirects(v.programs.Receive, loopback, frame)
}

func (v *verdicts) decapsulates(frame []byte) bool {
	return v.redirects(v.programs.Decapsulate, loopback, tunnelPacket(frame))
}

// tunnelPacket returns a frame as it arrives through remoteTunnel.
func tunnelPacket(frame []byte) []byte {
	size := byte(len(frame)) // frames are short
	outer := []byte{
		0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 2, 8, 0,
		0x45, 0, 0, 36 + size, 0, 0, 0x40, 0, 64, 17, 0, 0, 10, 99, 0, 2, 10, 99, 0, 1,
		0, 1, udpPort >> 8, udpPort & 0xff, 0, 16 + size, 0, 0,
		8, 0, 0, 0, vni >> 16, vni >> 8 & 0xff, vni & 0xff, 0,
	}
	return setChecksum(append(outer, frame...))
}

// redirects reports whether a program takes a frame away from the bridge. It tries twice, because the
// programs leave a frame to the bridge now and then so that the bridge keeps its addresses.
func (v *verdicts) redirects(p *ebpf.Program, device int, frame []byte) bool {
	const tcxRedirect, skbSize, skbMark, skbIfindex = 7, 192, 8, 40
	skb := make([]byte, skbSize)
	if p == v.programs.Receive {
		binary.NativeEndian.PutUint32(skb[skbMark:], tunnelMark)
	}
	binary.NativeEndian.PutUint32(skb[skbIfindex:], uint32(device))
	for range 2 {
		verdict, err := p.Run(&ebpf.RunOptions{Data: frame, Context: skb})
		if errors.Is(err, unix.EINVAL) && len(frame) < 14+40 { // the kernel does not run programs on truncated IP headers
			return false
		}
		v.err = errors.Join(v.err, err)
		if verdict == tcxRedirect {
			return true
		}
	}
	return false
}
