package conntrack_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/conntrack"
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
	require.NoError(t, host.Do(func() error { return conntrack.Import(guest, append(open, ignored...)) }))
	var exported []conntrack.Tuple
	require.NoError(t, host.Do(func() (err error) {
		exported, err = conntrack.Export(guest)
		return err
	}))
	require.ElementsMatch(t, open, exported)
}
