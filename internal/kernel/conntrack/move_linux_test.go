package conntrack_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestImportAndExport(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	tuple := func(protocol uint8, client, server string) conntrack.Tuple {
		return conntrack.Tuple{Protocol: protocol, Source: netip.MustParseAddrPort(client), Destination: netip.MustParseAddrPort(server)}
	}
	guest := []netip.Addr{netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("fd00::1")}
	open := []conntrack.Tuple{
		tuple(unix.IPPROTO_TCP, "10.32.0.2:40000", "10.32.0.1:80"),
		tuple(unix.IPPROTO_UDP, "10.32.0.1:40000", "10.32.0.2:53"),
		tuple(unix.IPPROTO_TCP, "[fd00::1]:40000", "[fd00::2]:80"),
	}
	ignored := []conntrack.Tuple{
		{},
		tuple(unix.IPPROTO_TCP, "10.32.0.1:80", "10.32.0.2:40000"), // a known connection with its ends swapped
		tuple(unix.IPPROTO_TCP, "10.32.0.1:40000", "[fd00::2]:80"),
		tuple(unix.IPPROTO_ICMP, "10.32.0.1:1", "10.32.0.2:0"),
		tuple(unix.IPPROTO_TCP, "10.32.0.3:40000", "10.32.0.2:80"), // another workload
	}
	// Packets from a client and from a server have overtaken the import.
	nfttest.Run(t, host.Namespace, "table ip track { chain output { type filter hook output priority 0; ct state new accept; }; }")
	sender, err := host.ListenPacket("udp", "127.0.0.1:1000")
	require.NoError(t, err)
	defer sender.Close()
	for _, port := range []int{53, 40000} {
		_, err := sender.WriteTo([]byte{0}, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: port})
		require.NoError(t, err)
	}
	guest = append(guest, netip.MustParseAddr("127.0.0.1"))
	open = append(open, tuple(unix.IPPROTO_UDP, "127.0.0.1:1000", "127.0.0.2:53"), tuple(unix.IPPROTO_UDP, "127.0.0.2:40000", "127.0.0.1:1000"))

	require.NoError(t, host.Do(func() error { return conntrack.Import(guest, append(open, ignored...)) }))
	var exported []conntrack.Tuple
	require.NoError(t, host.Do(func() (err error) {
		exported, err = conntrack.Export(guest)
		return err
	}))
	require.ElementsMatch(t, open, exported)
}
