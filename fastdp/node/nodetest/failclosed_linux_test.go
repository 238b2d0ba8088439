package nodetest_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func forEachNetwork(t *testing.T, test func(*testing.T, *twins)) {
	if labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		for _, name := range []string{"", "shop"} {
			t.Run("network="+name, func(t *testing.T) { test(t, newTwins(t, name)) })
		}
	}
}

// restrict replaces the lists of a workload on the real node.
func (w *twins) restrict(i int, from, to string) node.Workload {
	require.NoError(w, w.real.Update(w.Context(), twinID(i), func(edit *node.Workload) error {
		edit.AllowFrom, edit.AllowTo = mustParse(w.T, from), mustParse(w.T, to)
		return nil
	}))
	return w.workload(i)
}

func (w *twins) workload(i int) node.Workload {
	workload, _ := w.real.Workload(twinID(i))
	return workload
}

// TestRulesFailClosed removes each layer of the enforcement while restricted and open workloads send raw frames to each other.
// No frame may pass, and an allowed stream must continue after the repair.
func TestRulesFailClosed(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		closed := w.restrict(2, "none", "none")
		w.restrict(3, "198.51.100.2", "198.51.100.2")
		server := w.restrict(4, "10.40.0.10", "none")
		stream := labtest.NewStream(t, w.kernel.spaces["w0"].Namespace, w.kernel.spaces["w4"].Namespace, server.Addresses[0].Addr())
		hosts := w.real.HostInterfaces()
		host, err := net.InterfaceByName(hosts[slices.IndexFunc(hosts, func(h node.Workload) bool { return h.Network == w.network })].Interface)
		require.NoError(t, err)
		traffic := startTraffic(t)
		var probers []*prober
		for i, group := range []string{"open", "open", "closed", "restricted"} {
			probers = append(probers, traffic.add(w.workload(i).NetNS, group))
			traffic.attached(probers[i], w.workload(i), host.HardwareAddr)
		}
		probe := func() {
			sendOddFrames(probers)
			traffic.flow()
		}
		// A packet that a restricted workload has already passed to the kernel when the tables disappear is not judged. That is
		// a documented limit, so those workloads pause during the command. The probes to those workloads continue.
		damage := func(command func()) {
			traffic.mute(true, probers[2:]...)
			command()
			traffic.mute(false, probers[2:]...)
			probe()
		}
		probe()
		const table = " overweave-access-weave"
		for _, command := range []string{
			"nft flush ruleset", "nft delete table inet" + table, "nft flush table inet" + table, "nft delete table bridge" + table,
			"nft flush table bridge" + table, "ip link set weave type bridge nf_call_iptables 0 nf_call_ip6tables 0",
			"tc qdisc delete dev " + closed.Port + " clsact",
		} {
			traffic.begin(command + " without a node")
			require.NoError(t, w.real.Close())
			damage(func() { mustRun(t, "", command) })
			w.real, err = node.Join(t.Context(), w.config)
			require.NoError(t, err)
			stream.GoOn()
			probe()
		}
		require.Eventually(t, func() bool { // without the filters, the flush would be a second fault
			return strings.Contains(mustRun(t, "", "tc filter show egress dev "+closed.Port), "overweave-seal")
		}, 30*time.Second, 10*time.Millisecond)
		traffic.begin("flush under a running node")
		for range 10 { // the kernel takes a table apart in several steps, which a probe must hit
			damage(func() { mustRun(t, "", "nft flush ruleset") })
			stream.GoOn()
		}

		traffic.begin("saved ruleset")
		require.NoError(t, w.real.Close())
		damage(func() { nfttest.Reload(t, nil) })
		stream.GoOn()
		traffic.verify(unicast, broadcast)
	})
}

// sendOddFrames sends the frames that are not plain unicast IP between all probers.
func sendOddFrames(probers []*prober) {
	for _, from := range probers {
		payload := probeMark + from.network + "/"
		send := func(mac net.HardwareAddr, rest ...[]byte) {
			from.send(slices.Concat(mac, from.workload.MAC, slices.Concat(rest...)))
		}
		source, source6 := from.workload.Addresses[0].Addr(), from.workload.Addresses[1].Addr()
		send(net.HardwareAddr{1, 0, 0x5e, 0, 0, 1}, datagram(source, netip.MustParseAddr("224.0.0.1"), payload+"broadcast IPv4"))
		send(bytes.Repeat([]byte{0xff}, 6), datagram(source, netip.MustParseAddr("255.255.255.255"), payload+"broadcast IPv4"))
		for _, source := range []netip.Addr{source6, netip.MustParseAddr("fe80::1")} {
			send(net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}, datagram(source, netip.IPv6LinkLocalAllNodes(), payload+"broadcast IPv6"))
		}
		for _, to := range probers {
			if to.network == from.network {
				continue
			}
			destination := to.workload.Addresses[0].Addr()
			send(to.workload.MAC, []byte{0x88, 0xb5}, []byte(payload+"other protocol"))
			send(to.workload.MAC, []byte{0x81, 0, 0, 0}, datagram(source, destination, payload+"VLAN 0"))
			send(to.workload.MAC, []byte{0x81, 0, 0, 7}, datagram(source, destination, payload+"VLAN 7"))
			send(to.workload.MAC, datagram(netip.MustParseAddr("fe80::1"), netip.MustParseAddr("fe80::2"), payload+"link-local"))
			send(to.workload.MAC, laterFragment(datagram(source, destination, payload+"fragment")))
		}
	}
}

// laterFragment turns the result of datagram for IPv4 into a fragment without a transport header.
func laterFragment(packet []byte) []byte {
	header := packet[2:22]
	header[7], header[10], header[11] = 100, 0, 0
	binary.BigEndian.PutUint16(header[10:], checksum(header))
	return packet
}

// A conversation is a UDP connection between two workloads of one host, which delivers each datagram before Write returns.
type conversation struct {
	client net.Conn
	server net.PacketConn
}

func (w *twins) converse(from, to int, port uint16) conversation {
	addr := netip.AddrPortFrom(w.workload(to).Addresses[0].Addr(), port)
	server, err := w.kernel.spaces[twinID(to)].ListenPacket("udp", addr.String())
	require.NoError(w, err)
	client, err := dialFrom(w.workload(from), "udp", addr)
	require.NoError(w, err)
	w.Cleanup(func() { _, _ = client.Close(), server.Close() })
	return conversation{client, server}
}

// passes sends a datagram of several fragments in each direction, and reports how many have arrived.
func (c conversation) passes() (count int) {
	buf := make([]byte, 4000)
	arrives := func(conn net.PacketConn) {
		_ = conn.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
		if n, _, _ := conn.ReadFrom(buf); n == len(buf) {
			count++
		}
	}
	_, _ = c.client.Write(buf)
	arrives(c.server)
	_, _ = c.server.WriteTo(buf, c.client.LocalAddr())
	arrives(c.client.(net.PacketConn))
	return count
}

func TestTighteningEndsConnections(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		kept, ended := w.converse(0, 1, 7000), w.converse(0, 1, 7001)
		// The stream is older than the first rules, which can tell its ends apart only if the server has a low port.
		w.useLowPorts(1)
		stream := labtest.NewStream(t, w.kernel.spaces["w2"].Namespace, w.kernel.spaces["w1"].Namespace, w.workload(1).Addresses[1].Addr())
		for _, lists := range [][2]string{{"any", "any"}, {"10.40.0.0/24:7000,fd00:78::/48", "any"}, {"any", "any"}, {"any", "10.40.0.11:7000/udp"}, {"any", "any"}} {
			w.restrict(1, lists[0], "none")
			w.restrict(0, "none", lists[1])
			require.Equal(t, 2, kept.passes(), lists)
			require.Equal(t, map[bool]int{true: 2}[lists == [2]string{"any", "any"}], ended.passes(), lists)
			stream.GoOn()
		}

		rename := func(names ...string) {
			require.NoError(t, w.real.Update(t.Context(), "w0", func(edit *node.Workload) error { edit.Names = names; return nil }))
		}
		rename("web")
		w.restrict(1, "web", "any")
		require.Equal(t, 2, kept.passes())
		rename()
		require.Eventually(t, func() bool { return kept.passes() == 0 }, 30*time.Second, 10*time.Millisecond, "the name was withdrawn")
	})
}

func TestOutboundListRefusesOtherInterfaces(t *testing.T) {
	forEachNetwork(t, func(t *testing.T, w *twins) {
		netns := w.workload(0).NetNS
		requireRefused := func() {
			err := w.real.Update(t.Context(), "w0", func(edit *node.Workload) error { edit.AllowTo = &allow.List{}; return nil })
			require.ErrorIs(t, err, node.ErrUnsupported)
			require.ErrorContains(t, err, "via its interface eth0;")
			require.Nil(t, w.workload(0).AllowTo)
		}
		mustRun(t, netns, "ip link add inner type bridge")
		mustRun(t, "", "ip link add far type veth peer name eth0 netns "+netns)
		requireRefused()
		mustRun(t, netns, "ip link set eth0 master inner")
		requireRefused()
		w.restrict(0, "none", "any")

		mustRun(t, "", "ip link set far netns "+w.workload(1).NetNS) // like a nested container
		w.restrict(0, "none", "none")
	})
}

// TestFirstListEndsUntrackedStream covers a client with a low port, whose server's packets look like a client's packets.
func TestFirstListEndsUntrackedStream(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		l, err := w.kernel.spaces["w1"].Listen("tcp4", ":5432")
		require.NoError(t, err)
		defer l.Close()
		w.useLowPorts(0)
		client, err := dialFrom(w.workload(0), "tcp4", netip.AddrPortFrom(w.workload(1).Addresses[0].Addr(), 5432))
		require.NoError(t, err)
		defer client.Close()
		server, err := l.Accept()
		require.NoError(t, err)
		defer server.Close()

		w.restrict(1, "none", "any")
		_, err = server.Write([]byte("secret"))
		require.NoError(t, errors.Join(err, client.SetReadDeadline(time.Now().Add(200*time.Millisecond))))
		_, err = client.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func (w *twins) useLowPorts(i int) {
	require.NoError(w, w.kernel.spaces[twinID(i)].Do(func() error {
		return os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte("2000 3000"), 0)
	}))
}
