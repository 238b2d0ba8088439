package dhcp

import (
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"
)

var (
	guestMAC = net.HardwareAddr{2, 0, 0, 0, 0, 7}
	lease    = Lease{
		MAC: guestMAC, Addr: netip.MustParsePrefix("10.32.1.7/24"), MTU: 1376, Domain: "weave.local", HostName: "vm1",
		Gateway: netip.MustParseAddr("10.32.0.1"), Resolver: netip.MustParseAddr("10.32.0.1"),
		Routes: []Route{{netip.MustParsePrefix("192.168.128.0/17"), netip.MustParseAddr("10.32.1.9")}},
	}
	own, other = net.IP{10, 32, 1, 7}, net.IP{10, 32, 1, 8}
)

// requestFrame builds a request with gopacket. It has no checksums, like a frame from a guest with offloads.
func requestFrame(t testing.TB, kind messageType, m layers.DHCPv4) []byte {
	m.Operation, m.HardwareType, m.Xid = layers.DHCPOpRequest, layers.LinkTypeEthernet, 0x01020304
	if m.ClientHWAddr == nil {
		m.ClientHWAddr = guestMAC
	}
	m.Options = append(m.Options, layers.NewDHCPOption(optType, []byte{byte(kind)}))
	b := gopacket.NewSerializeBuffer()
	require.NoError(t, gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true},
		&layers.Ethernet{SrcMAC: guestMAC, DstMAC: layers.EthernetBroadcast, EthernetType: typeIPv4},
		&layers.IPv4{Version: 4, Protocol: protocolUDP, SrcIP: net.IPv4zero, DstIP: net.IPv4bcast},
		&layers.UDP{SrcPort: ClientPort, DstPort: ServerPort}, &m))
	return b.Bytes()
}

func with(code layers.DHCPOpt, value []byte) layers.DHCPv4 {
	return layers.DHCPv4{Options: layers.DHCPOptions{layers.NewDHCPOption(code, value)}}
}

// decode returns the parts of a reply with its concatenated options. It verifies the lengths and checksums.
func decode(t testing.TB, frame []byte) (*layers.IPv4, *layers.DHCPv4, map[layers.DHCPOpt][]byte) {
	p := gopacket.NewPacket(frame, layers.LayerTypeEthernet, gopacket.Default)
	require.Nil(t, p.ErrorLayer())
	ip, udp, m := p.NetworkLayer().(*layers.IPv4), p.TransportLayer().(*layers.UDP), p.Layer(layers.LayerTypeDHCPv4).(*layers.DHCPv4)
	require.NoError(t, udp.SetNetworkLayerForChecksum(ip))
	b := gopacket.NewSerializeBuffer()
	require.NoError(t, gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, ip, udp, gopacket.Payload(udp.Payload)))
	if udp.Checksum != 0 { // gopacket does not replace a zero checksum
		require.Equal(t, b.Bytes(), frame[etherHeader:])
	}
	options := map[layers.DHCPOpt][]byte{}
	for _, o := range m.Options {
		options[o.Type] = append(options[o.Type], o.Data...)
	}
	return ip, m, options
}

func answer(l Lease, frame []byte) []byte {
	s := NewServer(func(string) (Lease, bool) { return l, true }, slog.New(slog.DiscardHandler))
	return (&responder{Server: s}).answer(frame)
}

func TestReplies(t *testing.T) {
	selecting := func(server []byte) layers.DHCPv4 {
		m := with(optRequestedAddr, own)
		m.Options = append(m.Options, layers.NewDHCPOption(optServerID, server))
		return m
	}
	for name, tt := range map[string]struct {
		kind    messageType
		request layers.DHCPv4
		want    messageType
		to      net.IP
	}{
		"discover":              {msgDiscover, with(optRequestedAddr, other), msgOffer, own},
		"broadcast flag":        {msgDiscover, layers.DHCPv4{Flags: 0x8000}, msgOffer, net.IPv4bcast},
		"select":                {msgRequest, selecting(ServerAddr().AsSlice()), msgAck, own},
		"select another server": {msgRequest, selecting(other), 0, nil},
		"reboot":                {msgRequest, with(optRequestedAddr, own), msgAck, own},
		"reboot, wrong address": {msgRequest, with(optRequestedAddr, other), msgNak, net.IPv4bcast},
		"renew":                 {msgRequest, layers.DHCPv4{ClientIP: own, Flags: 0x8000}, msgAck, own},
		"renew, wrong address":  {msgRequest, layers.DHCPv4{ClientIP: other}, msgNak, net.IPv4bcast},
		"inform":                {msgInform, layers.DHCPv4{ClientIP: other}, msgAck, other},
		"release":               {msgRelease, layers.DHCPv4{ClientIP: own}, 0, nil},
		"decline":               {msgDecline, with(optRequestedAddr, own), 0, nil},
		"relayed":               {msgDiscover, layers.DHCPv4{RelayAgentIP: other}, 0, nil},
		"nested machine":        {msgDiscover, layers.DHCPv4{ClientHWAddr: net.HardwareAddr{2, 0, 0, 0, 0, 8}}, 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			frame := answer(lease, requestFrame(t, tt.kind, tt.request))
			if tt.want == 0 {
				require.Nil(t, frame)
				return
			}
			ip, m, options := decode(t, frame)
			require.Equal(t, []byte{byte(tt.want)}, options[optType])
			require.Equal(t, tt.to.String(), ip.DstIP.String())
			require.Equal(t, tt.to.Equal(net.IPv4bcast), frame[0] == 0xff)
			require.True(t, m.Xid == 0x01020304 && bytes.Equal(m.ClientHWAddr, guestMAC))
			leases := tt.want != msgNak && tt.kind != msgInform
			require.Equal(t, leases, m.YourClientIP.Equal(own))
			require.Equal(t, leases, options[optLeaseTime] != nil)
			require.Equal(t, tt.want != msgNak, options[optResolver] != nil)
		})
	}
}

func TestOptions(t *testing.T) {
	_, _, options := decode(t, answer(lease, requestFrame(t, msgDiscover, with(optClientID, []byte("\x00id")))))
	for code, want := range map[layers.DHCPOpt][]byte{
		optSubnetMask: {255, 255, 255, 0}, optMTU: {5, 0x60}, optRouter: {10, 32, 0, 1}, optResolver: {10, 32, 0, 1},
		optDomain: []byte("weave.local"), optSearch: []byte("\x05weave\x05local\x00"), optClientID: []byte("\x00id"),
		optServerID: {169, 254, 0, 67}, optHostName: []byte("vm1"),
		optRoutes: {
			32, 169, 254, 0, 67, 0, 0, 0, 0,
			32, 10, 32, 0, 1, 0, 0, 0, 0, // the gateway is outside the subnet
			0, 10, 32, 0, 1,
			17, 192, 168, 128, 10, 32, 1, 9,
		},
	} {
		require.Equal(t, want, options[code], code)
	}
	_, _, options = decode(t, answer(Lease{MAC: guestMAC, Addr: lease.Addr, MTU: 1376, Domain: "weave.local"}, requestFrame(t, msgDiscover, layers.DHCPv4{})))
	for _, code := range []layers.DHCPOpt{optRouter, optResolver, optDomain, optSearch, optHostName} {
		require.NotContains(t, options, code)
	}
}

func TestHostName(t *testing.T) {
	require.Equal(t, "vm1", HostName("VM1", nil))
	require.Equal(t, "vm1", HostName("vm1", []string{"pool.shop.weave.local", "vm1.shop.weave.local"}))
	require.Equal(t, "db", HostName("vm1", []string{"*.apps.weave.local", "a_b", "DB.weave.local"}))
	for _, id := range []string{"", "a/b", "a b", "-a", "a-", strings.Repeat("a", 64)} {
		require.Empty(t, HostName(id, nil), id)
	}
}

func manyRoutes() Lease {
	l := lease
	l.Routes = nil
	for i := range 200 {
		l.Routes = append(l.Routes, Route{netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(i), 0}), 24), lease.Routes[0].Via})
	}
	return l
}

func TestManyRoutes(t *testing.T) {
	for accepted, want := range map[int]int{0: minPacket, 1000: 1000, 9000: lease.MTU} {
		ip, m, options := decode(t, answer(manyRoutes(), requestFrame(t, msgDiscover, with(optMaxSize, be16(accepted)))))
		require.LessOrEqual(t, int(ip.Length), want)
		require.Greater(t, int(ip.Length), want-10, "another route would fit")
		require.Equal(t, []byte{0, 10, 32, 0, 1}, options[optRoutes][18:23], "the default route")
		require.Zero(t, len(options[optRoutes][23:])%8)
		for _, o := range m.Options {
			require.True(t, o.Type != optRoutes || o.Data[0] == 32 || o.Data[0] == 24, "an option starts with a route")
		}
	}
}

// fakeConn is a port whose guest sends a frame, or causes an error, for each value in a channel.
type fakeConn struct {
	frame   []byte
	events  chan error
	closed  chan struct{}
	replies atomic.Int64
}

func (c *fakeConn) Read(b []byte) (int, error) {
	select {
	case err := <-c.events:
		return copy(b, c.frame), err
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *fakeConn) Write(b []byte) (int, error) { c.replies.Add(1); return len(b), nil }
func (c *fakeConn) Close() error                { close(c.closed); return nil }

func TestFloodIsContained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		s := NewServer(func(string) (Lease, bool) { return lease, true }, slog.New(slog.NewTextHandler(&log, nil)))
		discover := requestFrame(t, msgDiscover, layers.DHCPv4{})
		var conns []*fakeConn
		for _, frame := range [][]byte{discover, requestFrame(t, msgDecline, layers.DHCPv4{}), discover} {
			conns = append(conns, &fakeConn{frame: frame, events: make(chan error), closed: make(chan struct{})})
		}
		s.listen = func(index int) (io.ReadWriteCloser, error) { return conns[index], nil }
		close(conns[0].events) // an endless flood
		close(conns[1].events)
		for index, port := range []string{"flooding", "declining", "quiet"} {
			require.NoError(t, s.Serve(port, index))
		}
		time.Sleep(10*window - time.Millisecond)
		conns[2].events <- syscall.ENETDOWN
		conns[2].events <- nil
		synctest.Wait()
		require.EqualValues(t, 10*burst, conns[0].replies.Load())
		require.EqualValues(t, 1, conns[2].replies.Load())
		s.Stop("quiet")
		<-conns[2].closed
		s.Close()
		require.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
		require.ErrorIs(t, s.Serve("late", 0), net.ErrClosed)
	})
}

func FuzzAnswer(f *testing.F) {
	f.Add(requestFrame(f, msgDiscover, with(optClientID, make([]byte, 255))))
	f.Add(requestFrame(f, msgRequest, with(optMaxSize, be16(1500))))
	f.Add(slices.Concat(make([]byte, 12), []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, make([]byte, 16), ServerAddr().AsSlice()))
	l := manyRoutes()
	f.Fuzz(func(t *testing.T, frame []byte) {
		if reply := answer(l, frame); reply != nil && binary.BigEndian.Uint16(reply[12:]) != typeARP {
			require.LessOrEqual(t, len(reply), etherHeader+l.MTU)
			decode(t, reply)
		}
	})
}
