package enforce_test

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestGuard sends frames with right and wrong addresses from a pod, and checks which of them reach another pod.
func TestGuard(t *testing.T) {
	node, err := podlab.New(labtest.New(t), "node")
	require.NoError(t, err)
	pod := func(name string, last string) *podlab.Pod {
		p, err := node.Pod(name, netip.MustParsePrefix("10.32.0."+last+"/12"), netip.MustParsePrefix("fd00:32::"+last+"/64"))
		require.NoError(t, err)
		return p
	}
	a, b := pod("a", "1"), pod("b", "2")
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	guard := lists.NewGuard(lists.Config{NetNS: int(ns.Fd())})
	out, in := packetSocket(t, a), packetSocket(t, b)

	other := net.HardwareAddr{2, 0, 0, 0, 0, 9}
	ip4 := func(from string) gopacket.SerializableLayer {
		return &layers.IPv4{Version: 4, TTL: 9, Protocol: layers.IPProtocolUDP, SrcIP: net.ParseIP(from), DstIP: net.ParseIP("10.32.0.2")}
	}
	ip6 := func(from, to string, next layers.IPProtocol) gopacket.SerializableLayer {
		return &layers.IPv6{Version: 6, HopLimit: 9, NextHeader: next, SrcIP: net.ParseIP(from), DstIP: net.ParseIP(to)}
	}
	arp := func(mac net.HardwareAddr, from string) gopacket.SerializableLayer {
		return &layers.ARP{
			AddrType: layers.LinkTypeEthernet, Protocol: layers.EthernetTypeIPv4, HwAddressSize: 6, ProtAddressSize: 4, Operation: layers.ARPRequest,
			SourceHwAddress: mac, SourceProtAddress: net.ParseIP(from).To4(), DstHwAddress: make([]byte, 6), DstProtAddress: []byte{10, 32, 0, 77},
		}
	}
	const v4, v6, arpType = layers.EthernetTypeIPv4, layers.EthernetTypeIPv6, layers.EthernetTypeARP
	tests := []struct {
		name    string
		mac     net.HardwareAddr
		kind    layers.EthernetType
		content gopacket.SerializableLayer
		passes  bool
	}{
		{"own addresses", a.MAC, v4, ip4("10.32.0.1"), true},
		{"IP address of another pod", a.MAC, v4, ip4("10.32.0.3"), false},
		{"other MAC address", other, v4, ip4("10.32.0.1"), false},
		{"own IPv6 address", a.MAC, v6, ip6("fd00:32::1", "fd00:32::2", layers.IPProtocolUDP), true},
		{"IPv6 address of another pod", a.MAC, v6, ip6("fd00:32::3", "fd00:32::2", layers.IPProtocolUDP), false},
		{"neighbour discovery", a.MAC, v6, ip6("fe80::1", "fe80::2", layers.IPProtocolICMPv6), true},
		{"search for duplicates", a.MAC, v6, ip6("::", "ff02::1:ff00:1", layers.IPProtocolICMPv6), true},
		{"multicast on the link", a.MAC, v6, ip6("fe80::1", "ff02::fb", layers.IPProtocolUDP), true},
		{"link-local connection", a.MAC, v6, ip6("fe80::1", "fe80::2", layers.IPProtocolUDP), false},
		{"ARP", a.MAC, arpType, arp(a.MAC, "10.32.0.1"), true},
		{"ARP probe", a.MAC, arpType, arp(a.MAC, "0.0.0.0"), true},
		{"ARP for another address", a.MAC, arpType, arp(a.MAC, "10.32.0.3"), false},
		{"ARP with another MAC address", a.MAC, arpType, arp(other, "10.32.0.1"), false},
		{"VLAN", a.MAC, layers.EthernetTypeDot1Q, &layers.Dot1Q{VLANIdentifier: 5, Type: v4}, false},
	}
	send := func(mac net.HardwareAddr, kind layers.EthernetType, content gopacket.SerializableLayer, number byte, header ...byte) {
		buf := gopacket.NewSerializeBuffer()
		require.NoError(t, gopacket.SerializeLayers(buf, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true},
			&layers.Ethernet{SrcMAC: mac, DstMAC: b.MAC, EthernetType: kind}, content, gopacket.Payload(header), gopacket.Payload(append(make([]byte, 59), number))))
		_, err := unix.Write(out, buf.Bytes())
		require.NoError(t, err)
	}
	// received returns whether the frame with a number arrives before the end mark, a frame that always passes.
	received := func(number byte) (found bool) {
		const end = 255
		send(a.MAC, v4, ip4("10.32.0.1"), end)
		buf := make([]byte, 2000)
		for {
			n, err := unix.Read(in, buf)
			require.NoError(t, err, "the end mark did not arrive")
			switch marked := n > 60 && binary.BigEndian.Uint64(buf[n-9:]) == 0; {
			case marked && buf[n-1] == end:
				return found
			case marked && buf[n-1] == number:
				found = true
			}
		}
	}
	check := func(guarded bool) {
		t.Helper()
		for i, test := range tests {
			send(test.mac, test.kind, test.content, byte(i+1))
			require.Equal(t, test.passes || !guarded, received(byte(i+1)), "%s, guarded: %v", test.name, guarded)
		}
	}
	check(false)
	require.NoError(t, guard.Reset([]acl.Endpoint{{Port: a.Port, MAC: a.MAC, Addrs: a.Addrs, OpenIngress: true}}))
	check(true)
	require.NoError(t, guard.Delete(a.Port))
	check(false)
	require.NoError(t, guard.Set(acl.Endpoint{Port: a.Port, MAC: a.MAC, Addrs: a.Addrs, OpenIngress: true}))
	check(true)
	require.NoError(t, guard.Set(acl.Endpoint{Port: a.Port, MAC: a.MAC, Addrs: a.Addrs, OpenIngress: true}), "the same again")

	// All these frames are addressed to the MAC address of b, which does not make them unicast for b.
	require.NoError(t, guard.Reset([]acl.Endpoint{{Port: b.Port, MAC: b.MAC, Addrs: b.Addrs}}))
	to4 := func(to string, protocol layers.IPProtocol) gopacket.SerializableLayer {
		return &layers.IPv4{Version: 4, TTL: 1, Protocol: protocol, SrcIP: net.ParseIP("10.32.0.1"), DstIP: net.ParseIP(to)}
	}
	mld := func(kind byte) []byte { return []byte{unix.IPPROTO_ICMPV6, 0, 5, 2, 0, 0, 1, 0, kind} } // after a router alert
	for i, test := range []struct {
		name    string
		kind    layers.EthernetType
		content gopacket.SerializableLayer
		header  []byte
		passes  bool
	}{
		{"broadcast", v4, to4("255.255.255.255", layers.IPProtocolUDP), nil, false},
		{"IGMP query", v4, to4("224.0.0.1", layers.IPProtocolIGMP), []byte{0x11}, true},
		{"MLD query", v6, ip6("fe80::1", "ff02::1", layers.IPProtocolIPv6HopByHop), mld(130), true},
		{"neighbour advertisement", v6, ip6("fe80::1", "ff02::1", layers.IPProtocolICMPv6), []byte{136}, true},
		{"echo request to all nodes", v6, ip6("fe80::1", "ff02::1", layers.IPProtocolICMPv6), []byte{128}, false},
		{"all routers", v6, ip6("fe80::1", "ff02::2", layers.IPProtocolUDP), nil, false},
		{"VLAN", layers.EthernetTypeDot1Q, &layers.Dot1Q{Type: v4}, nil, false},
	} {
		send(a.MAC, test.kind, test.content, byte(i+1), test.header...)
		require.Equal(t, test.passes, received(byte(i+1)), test.name)
	}
	require.NoError(t, guard.Remove())
	check(false)

	require.ErrorContains(t, guard.Set(acl.Endpoint{Port: "a-name-that-is-too-long"}), "invalid interface name")
	require.ErrorContains(t, guard.Set(acl.Endpoint{Port: "pod1"}), "invalid Ethernet address")
}

// packetSocket returns a socket for all frames of a pod's interface.
func packetSocket(t *testing.T, p *podlab.Pod) (fd int) {
	require.NoError(t, p.Do(func() error {
		link, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, int(all)); err != nil {
			return err
		}
		late := unix.NsecToTimeval(int64(30 * time.Second))
		if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &late); err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index})
	}))
	t.Cleanup(func() { _ = unix.Close(fd) })
	return fd
}
