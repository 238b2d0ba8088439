package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	vxlanMode = "--mode=bridged_vxlan"
	// onlyTunnels keeps a loaded machine from moving frames to sleeve after a late probe.
	onlyTunnels = "--overlays=fastdp2"
)

// tunnelHosts starts a fully connected cluster with one container on each host. Each argument holds
// the flags of a host, after the word "released" if it runs the last release. underlay is a format for the
// addresses.
func tunnelHosts(t *testing.T, underlay string, hosts ...string) (members []*member) {
	if !strings.Contains(hosts[0]+" ", "--mode=bridge ") { // that mode falls back to a packet socket
		labtest.RequireTAP(t)
	}
	l := labtest.New(t)
	lan, err := l.Switch("underlay")
	require.NoError(t, err)
	var earlier []string
	for i, spec := range hosts {
		addr, flags, program := netip.MustParseAddr(fmt.Sprintf(underlay, i+1)), strings.Fields(spec), weaverPath(t)
		if len(flags) > 0 && flags[0] == "released" {
			flags, program = flags[1:], releasedWeaver(t)
		}
		m := &member{host: addHost(t, l, addr.String()), peers: slices.Concat(flags, earlier)}
		m.args = append(m.args, "--name", fmt.Sprintf("02::%d", i+1), "--ipalloc-init", fmt.Sprint("consensus=", len(hosts)))
		_, err := lan.Join(m.Host, netip.PrefixFrom(addr, addr.BitLen()-8))
		require.NoError(t, err)
		m.run(program)
		members, earlier = append(members, m), append(earlier, netip.AddrPortFrom(addr, 6783).String())
	}
	for i, m := range members {
		m.container = m.host.container(fmt.Sprint("container", i+1))
		m.addr = m.attach(api.AttachRequest{NetNS: m.container.Path(), ID: "c"}).Addresses[0]
	}
	return members
}

// linkTo returns the link in use to another member if it is established.
func (m *member) linkTo(other *member) overlay.LinkStatus {
	name := other.report().Router.Name
	for _, c := range m.report().Router.Connections {
		if c.Name == name && c.Link.Established {
			return c.Link
		}
	}
	return overlay.LinkStatus{}
}

func awaitOverlay(t *testing.T, name string, a, b *member) {
	t.Helper()
	waitFor(t, func() bool { return a.linkTo(b).Overlay == name && b.linkTo(a).Overlay == name })
}

func containerMAC(t *testing.T, c *lab.Namespace) (mac net.HardwareAddr) {
	at(t, c, "ethwe", func(l netlink.Link) error { mac = l.Attrs().HardwareAddr; return nil })
	return mac
}

// tunnelEnd returns the address to which the host's kernel tunnels frames for a container, or "".
func (m *member) tunnelEnd(c *lab.Namespace) (remote string) {
	mac := containerMAC(m.t, c)
	require.NoError(m.t, m.Do(func() error {
		list, _ := netlink.NeighList(0, unix.AF_BRIDGE) // an interrupted dump is repeated by the caller
		for _, n := range list {
			if bytes.Equal(n.HardwareAddr, mac) && n.IP != nil {
				remote = n.IP.String()
			}
		}
		return nil
	}))
	return remote
}

// awaitOffloads waits until the kernels of two hosts forward the frames between their containers in
// both directions. The switch learns from frames, so a stream must be running.
func awaitOffloads(t *testing.T, a, b *member) {
	t.Helper()
	for _, pair := range [][2]*member{{a, b}, {b, a}} {
		waitFor(t, func() bool {
			d := pair[0].report().Datapath
			return pair[0].tunnelEnd(pair[1].container) != "" && d.Problem == "" && d.Flows["to_peer"] > 0 && d.Flows["deliver"] > 1
		})
	}
}

// tunnelState lists the host's VXLAN devices, their anchor and their nftables chains.
func (h *host) tunnelState() (list []string) {
	for _, name := range slices.Concat(h.devices(), slices.Collect(maps.Keys(h.rules()))) {
		for _, prefix := range []string{"vxlan-", "vethwe-o", "vethwe-vxlan", "overweave-tunnels"} {
			if strings.HasPrefix(name, prefix) {
				list = append(list, name)
			}
		}
	}
	return list
}

// requireDownload sends enough data for GSO frames, and compares it.
func requireDownload(t *testing.T, from, to *member) {
	t.Helper()
	l, err := to.container.Listen("tcp4", netip.AddrPortFrom(to.addr.Addr(), 0).String())
	require.NoError(t, err)
	defer l.Close()
	data := make([]byte, 256<<10)
	_, _ = rand.Read(data)
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				_, _ = conn.Write(data)
				_ = conn.Close()
			}()
		}
	}()
	var conn net.Conn
	waitFor(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second) // SYNs back off for too long
		defer cancel()
		conn, err = from.container.DialContext(ctx, "tcp4", l.Addr().String())
		return err == nil
	})
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
	got, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.True(t, bytes.Equal(data, got))
}

// TestVXLANWithoutDaemons checks that the kernels forward by themselves, that the next daemons adopt
// their state, and that reset removes it.
func TestVXLANWithoutDaemons(t *testing.T) {
	t.Parallel()
	for family, underlay := range map[string]string{"IPv4": "10.99.0.%d", "IPv6": "fd99::%d"} {
		t.Run(family, func(t *testing.T) {
			if family == "IPv6" {
				labtest.Heavy(t)
			}
			t.Parallel()
			m := tunnelHosts(t, underlay, vxlanMode+" "+onlyTunnels, vxlanMode+" "+onlyTunnels)
			a, b := m[0], m[1]
			awaitOverlay(t, "fastdp2", a, b)
			s := labtest.NewStream(t, a.container, b.container, b.addr.Addr())
			awaitOffloads(t, a, b)
			requireDownload(t, a, b)
			waitFor(t, func() bool { // a sweep adds the frames that the kernel has forwarded
				d := a.report().Datapath
				return d.Kernel.Hit > 0 && d.Counts["offload_tests"] > 0 && a.linkTo(b).Received.Bytes > 256<<10 && b.linkTo(a).Sent.Bytes > 256<<10
			})
			require.Zero(t, a.report().Datapath.Counts["repairs"])
			require.Contains(t, get(t, a.socket(), "/status"), "VXLAN on bridge weave")

			end(t, a.daemon, syscall.SIGTERM)
			waitFor(t, func() bool { return len(b.report().Router.Peers) == 1 })
			s.GoOn()
			end(t, b.daemon, syscall.SIGKILL)
			s.GoOn()
			requireDownload(t, b, a)
			if labtest.Full(t) { // without daemons, frames pass only if the loaded rules still mark them
				require.Contains(t, nfttest.Reload(t, a.Namespace), "goto vni-")
				requireDownload(t, b, a)
			}
			a.daemon, b.daemon = nil, nil
			for _, m := range m {
				m.run(m.program)
				waitFor(t, func() bool { return m.report().Datapath.Counts["flows_adopted"] > 0 })
				requireDownload(t, a, b)
			}
			awaitOverlay(t, "fastdp2", a, b)
			s.GoOn()

			end(t, a.daemon, syscall.SIGKILL)
			require.NotEmpty(t, a.tunnelState())
			a.reset()
			require.Len(t, a.devices(), 2, "loopback and underlay")
			require.Empty(t, a.tunnelState())
		})
	}
}

// TestVXLANIsTheDefault also checks that a daemon without containers leaves nothing behind.
func TestVXLANIsTheDefault(t *testing.T) {
	t.Parallel()
	labtest.RequireTAP(t)
	h, want := newHost(t), "bridged_fastdp"
	if lab.Missing(lab.OpenVSwitch) != nil {
		want = "bridged_vxlan"
	}
	daemon := h.start("--expose=false")
	require.Equal(t, want, h.report().Bridge.Mode)
	waitFor(t, func() bool { return len(h.tunnelState()) > 0 })
	end(t, daemon, syscall.SIGTERM)
	require.Equal(t, []string{"lo"}, h.devices())
	require.Empty(t, h.tunnelState())
}

// dropFromPeer drops the packets to a UDP port, or all packets if the port is 0, that come from the
// address. It returns a function that ends this.
func (h *host) dropFromPeer(from string, port uint16) (heal func()) {
	table := &nftables.Table{Name: "blocked", Family: nftables.TableFamilyIPv4}
	match := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4},
		&expr.Cmp{Register: 1, Data: netip.MustParseAddr(from).AsSlice()},
	}
	if port != 0 {
		match = append(match, &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Register: 1, Data: binaryutil.BigEndian.PutUint16(port)})
	}
	h.nft(func(c *nftables.Conn) {
		chain := c.AddChain(&nftables.Chain{
			Name: "input", Table: c.AddTable(table), Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter,
		})
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: append(match, &expr.Verdict{Kind: expr.VerdictDrop})})
	})
	return func() { h.nft(func(c *nftables.Conn) { c.DelTable(table) }) }
}

// TestVXLANRepair changes or deletes one part after another.
func TestVXLANRepair(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	m := tunnelHosts(t, "10.99.0.%d", vxlanMode+" "+onlyTunnels, vxlanMode+" "+onlyTunnels)
	a, b := m[0], m[1]
	awaitOverlay(t, "fastdp2", a, b)
	labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	awaitOffloads(t, a, b)
	sender := slices.DeleteFunc(a.devices(), func(name string) bool { return !strings.HasPrefix(name, "vethwe-o") })[0]
	harms := map[string]harm{
		"anchor removed":   toDevice("vethwe-vxlan", netlink.LinkDel),
		"bridge removed":   toDevice("weave", netlink.LinkDel),
		"receiver removed": toDevice("vxlan-6784", netlink.LinkDel),
		"receiver down":    toDevice("vxlan-6784", netlink.LinkSetDown),
		"sender removed":   toDevice(sender, netlink.LinkDel),
		"sender taken out": toDevice(sender, netlink.LinkSetNoMaster),
		"sender's MTU":     toDevice(sender, setMTU(900)),
		"rules flushed": func(func(string) netlink.Link) error {
			conn := new(nftables.Conn)
			conn.FlushRuleset()
			return conn.Flush()
		},
	}
	state := func() []string {
		return slices.Sorted(slices.Values(append(a.tunnelState(), a.configured("weave")...)))
	}
	waitFor(t, func() bool { return a.rules()["overweave-tunnels-weave input"] > 0 })
	before := state()
	for name, do := range harms {
		t.Log(name)
		require.NoError(t, a.Do(func() error {
			return do(func(name string) netlink.Link {
				link, err := netlink.LinkByName(name)
				require.NoError(t, err)
				return link
			})
		}))
		requireDownload(t, a, b)
		waitFor(t, func() bool { return slices.Equal(before, state()) })
		awaitOffloads(t, a, b)
	}
	require.NotZero(t, a.report().Datapath.Counts["repairs"])
}

// TestVXLANTrace traces packets that the kernel forwards, and packets that user space relays.
func TestVXLANTrace(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.RequireTAP(t)
	ctx, hosts := hostsInRow(t, "", vxlanMode, onlyTunnels)
	require.NoError(t, hosts[0].Reach(ctx, hosts[1].Address.Addr()))
	for to, path := range map[string][]string{"c2": {"host1", "host2"}, "c3": {"host1", "host2", "host3"}} {
		requirePath(t, hosts[0], "fastdp2", path, "c1", to)
	}
}

// TestVXLANIgnoresStrangers sends well-formed tunnel packets from an address that is not a peer, and
// from a container through the tunnel.
func TestVXLANIgnoresStrangers(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()

	// The guard of the peer ports would drop the container's packets before the datapath sees them.
	flags := vxlanMode + " " + onlyTunnels + " --allow-workload-peers"
	m := tunnelHosts(t, "10.99.0.%d", flags, flags)
	a, b := m[0], m[1]
	labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	awaitOffloads(t, a, b)
	at(t, a, "lo", func(l netlink.Link) error {
		return netlink.AddrAdd(l, &netlink.Addr{IPNet: netlink.NewIPNet(net.IPv4(10, 99, 0, 77))})
	})
	vni, in := uint32(a.report().Router.ShortID)|uint32(b.report().Router.ShortID)<<12, openRaw(t, b.container)
	send := func(ns *lab.Namespace, from string, to netip.Addr) (frame []byte) {
		conn, err := ns.ListenPacket("udp4", from+":0")
		require.NoError(t, err)
		defer conn.Close()
		frame = rawFrame(overlay.MAC(containerMAC(t, b.container)), overlay.MAC(containerMAC(t, a.container)), from)
		packet := append(binary.BigEndian.AppendUint64(nil, 8<<56|uint64(vni)<<8), frame...)
		_, err = conn.WriteTo(packet, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 6784)))
		require.NoError(t, err)
		return frame
	}
	underlay, exposed := netip.MustParseAddr("10.99.0.2"), netip.MustParsePrefix(strings.TrimSpace(b.inside("expose"))).Addr()
	waitFor(t, func() bool { return in.received(send(a.Namespace, "10.99.0.1", underlay)) })
	requireReach(t, a.container, b.Namespace, exposed)
	waitFor(t, func() bool { return a.report().Datapath.Flows["to_peer"] > 1 })
	odd := b.report().Datapath.Counts["odd"]
	for range 20 {
		require.False(t, in.received(send(a.Namespace, "10.99.0.77", underlay)))
		require.False(t, in.received(send(a.container, a.addr.Addr().String(), exposed)))
	}
	waitFor(t, func() bool { return b.report().Datapath.Counts["odd"] > odd+30 })
}

// TestVXLANPortTaken checks that frames use sleeve while another program has the tunnel port.
func TestVXLANPortTaken(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	m := tunnelHosts(t, "10.99.0.%d", "--mode=bridge", vxlanMode)
	a, b := m[0], m[1]
	taken, err := a.ListenPacket("udp4", ":6784")
	require.NoError(t, err)
	defer taken.Close()
	a.peers = []string{vxlanMode}
	a.run(a.program)
	waitFor(t, func() bool { return strings.Contains(get(t, a.socket(), "/status"), "vxlan-6784") })
	awaitOverlay(t, "sleeve2", a, b)
	requireDownload(t, a, b)
	require.NoError(t, taken.Close())
	awaitOverlay(t, "fastdp2", a, b)
}

// TestVXLANRollback replaces a killed daemon with the last release and upgrades it again. It then prepares
// the other host for Weave Net.
func TestVXLANRollback(t *testing.T) {
	t.Parallel()
	released := releasedWeaver(t)
	m := tunnelHosts(t, "10.99.0.%d", vxlanMode, vxlanMode)
	a, b := m[0], m[1]
	s := labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	awaitOverlay(t, "fastdp2", a, b)
	for _, program := range []string{released, weaverPath(t)} {
		awaitOffloads(t, a, b)
		end(t, a.daemon, syscall.SIGKILL)
		a.daemon = nil

		a.run(program)
		awaitOverlay(t, "fastdp2", a, b)
		require.Empty(t, a.report().Bridge.Faults)
		s.GoOn()
		requireDownload(t, a, b)
	}

	end(t, b.daemon, syscall.SIGTERM)
	printed, _ := b.downgrade()
	require.Contains(t, printed, "WEAVE_NO_FASTDP=1 weave launch")
	require.Empty(t, b.tunnelState())
	require.NotContains(t, b.devices(), "vethwe-datapath")
	require.Subset(t, b.devices(), []string{"weave", "vethwe-bridge", "vethwe-pcap"})
}
