package portguard

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var sender = net.HardwareAddr{2, 0, 0, 0, 0, 1}

// bridge has two ports, "port0" and "port1". passes reports whether a frame gets from one to the other.
func bridge(t *testing.T) (host *lab.Namespace, netns int, passes func(afterAddresses []byte) bool) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	host = h.Namespace
	ns, err := os.Open(host.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	var sockets [2]int
	require.NoError(t, host.Do(func() error {
		br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br", Flags: net.FlagUp}}
		require.NoError(t, netlink.LinkAdd(br))
		for i, n := range []string{"0", "1"} {
			port := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "port" + n, MasterIndex: br.Index}, PeerName: "end" + n}
			require.NoError(t, netlink.LinkAdd(port))
			end, err := netlink.LinkByName(port.PeerName)
			require.NoError(t, err)
			require.NoError(t, errors.Join(netlink.LinkSetUp(end), netlink.LinkSetUp(port)))
			all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
			fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
			require.NoError(t, err)
			t.Cleanup(func() { _ = unix.Close(fd) })
			require.NoError(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(int64(100*time.Millisecond)))))
			require.NoError(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: end.Attrs().Index}))
			sockets[i] = fd
		}
		return nil
	}))
	// The last byte of the destination address numbers the frames.
	number := byte(0)
	send := func(rest []byte) byte {
		number++
		_, _ = unix.Write(sockets[0], slices.Concat([]byte{2, 9, 9, 9, 9, number}, sender, rest)) // fails until the link is up
		return number
	}
	passes = func(rest []byte) (arrived bool) {
		mark := slices.Concat([]byte("\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01"), sender, make([]byte, 32))
		probe, buf := send(rest), make([]byte, 2000)
		send(mark)
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
			switch _, err := unix.Read(sockets[1], buf); {
			case errors.Is(err, unix.EAGAIN):
				send(mark)
			case err != nil || buf[1] != 9:
			case buf[5] == probe:
				arrived = true
			case buf[5] == number:
				return arrived
			}
		}
		t.Fatal("the end mark did not arrive")
		return false
	}
	passes(make([]byte, 50)) // waits until the bridge forwards
	return host, int(ns.Fd()), passes
}

// packet returns an IPv6 packet with its EtherType.
func packet(from string, hopLimit, next byte, payload ...[]byte) []byte {
	body := slices.Concat(payload...)
	return slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, byte(len(body)), next, hopLimit},
		netip.MustParseAddr(from).AsSlice(), netip.MustParseAddr("ff02::1").AsSlice(), body)
}

func message(kind byte, target string) []byte {
	return slices.Concat([]byte{kind, 0, 0, 0, 0, 0, 0, 0}, netip.MustParseAddr(target).AsSlice())
}

// ipv4 returns an IPv4 header with its EtherType. The checksum must be right for br_netfilter.
func ipv4(from ...byte) []byte {
	header := slices.Concat([]byte{0x45, 0, 0, 20, 0, 0, 0, 0, 64, 253, 0, 0}, from, []byte{10, 0, 0, 9})
	sum := 0
	for word := range slices.Chunk(header, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(header[10:], ^uint16(sum+sum>>16))
	return append([]byte{8, 0}, header...)
}

func options(next byte) []byte  { return []byte{next, 0, 1, 4, 0, 0, 0, 0} }
func fragment(next byte) []byte { return []byte{next, 0, 0, 1, 0, 0, 0, 7} }

func TestFilters(t *testing.T) {
	const icmp, udp, local, own, other = 58, 17, "fe80::1", "fd00::1", "fd00::2"
	ra, tag := message(routerAdvertisement, "::"), []byte{0x81, 0, 0, 0}
	plain, solicitation := packet(local, 255, icmp, ra), packet(local, 255, icmp, message(135, other))
	na := func(target string) []byte { return message(neighbourAdvertisement, target) }
	tests := []struct {
		name      string
		frame     []byte
		ra, spoof bool // whether it passes each filter
	}{
		{"RA", plain, false, true},
		{"RA from the end of fe80::/10", packet("febf::1", 255, icmp, ra), false, true},
		{"RA after options", packet(local, 255, 0, options(60), options(icmp), ra), false, false},
		{"RA in a fragment", packet(local, 255, 44, fragment(icmp), ra), false, false},
		{"first fragment without its upper layer", packet(local, 255, 44, fragment(60), options(icmp)), false, false},
		{"RA with a tag", slices.Concat(tag, plain), false, false},
		{"RA with two tags", slices.Concat([]byte{0x88, 0xa8, 0, 0}, tag, plain), false, false},
		{"RA with three tags", slices.Concat(tag, tag, tag, plain), false, false},
		{"solicitation", solicitation, true, true},
		{"solicitation with two tags", slices.Concat(tag, tag, solicitation), true, false},
		{"MLD", packet(local, 1, 0, options(icmp), message(143, "::")), true, true},
		{"fragmented mDNS", packet(local, 255, 44, fragment(udp), make([]byte, 16)), true, true},
		{"own advertisement", packet(own, 255, icmp, na(own)), true, true},
		{"link-local advertisement", packet(local, 255, icmp, na(local)), true, true},
		{"advertisement of another address", packet(own, 255, icmp, na(other)), true, false},
		{"the same from a link-local address", packet(local, 255, icmp, na(other)), true, false},
		{"the same after options", packet(own, 255, 60, options(icmp), na(other)), true, false},
		{"solicitation from another address", packet(other, 255, icmp, message(135, own)), true, false},
		{"own address with a tag", slices.Concat(tag, packet(own, 64, udp, make([]byte, 8))), true, false},
		{"own IPv4 address", ipv4(10, 0, 0, 1), true, true},
		{"own IPv4 address with a tag", slices.Concat(tag, ipv4(10, 0, 0, 1)), true, false},
		{"another IPv4 address", ipv4(10, 0, 0, 2), true, false},
		{"redirect", packet(local, 255, icmp, message(redirect, local)), true, false},
	}
	host, netns, passes := bridge(t)
	port := Port{Name: "port0", MAC: sender, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr(own)}}
	for _, c := range []Config{{}, {RA: true}, {Spoof: true}, {RA: true, Spoof: true}} {
		c.Table, c.NetNS = "test", netns
		g := New(c)
		require.NoError(t, g.Reset([]Port{port}))
		require.NoError(t, g.Check())
		require.NoError(t, g.Set(port))
		require.NoError(t, g.Check())
		for _, stage := range []string{"as written", "after saving and loading"} {
			for _, tc := range tests {
				require.Equal(t, (tc.ra || !c.RA) && (tc.spoof || !c.Spoof), passes(tc.frame), "%s with %+v, %s", tc.name, c, stage)
			}
			nfttest.Reload(t, host)
		}
		require.Equal(t, map[string]Port{port.Name: port}, readGuarded(New(c).table))
		require.NoError(t, g.Delete(port.Name))
		require.True(t, passes(plain), "a port that is not guarded")
		require.NoError(t, errors.Join(New(c).Remove(), New(c).Remove()))
		require.Error(t, g.Check())
	}
}

// TestWithoutBridgeFamily uses a family that no kernel has in place of the bridge family.
func TestWithoutBridgeFamily(t *testing.T) {
	_, netns, _ := bridge(t)
	g := New(Config{Table: "test", NetNS: netns, Spoof: true})
	g.table = nft.NewTable(99, "test", netns)
	require.ErrorIs(t, g.Reset(nil), errors.ErrUnsupported)
	require.NoError(t, g.Remove())
}
