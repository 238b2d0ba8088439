package dnshold

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestSinkDiscardsOnlyItsQueries(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	if err := lab.Missing(lab.EBPF); err != nil {
		labtest.Unavailable(t, err)
	}

	var s sink
	defer s.close()
	set := func(addrs ...netip.Addr) {
		require.NoError(t, h.Do(func() error { return s.set(addrs) }))
	}
	requireDiscarded := func(addrs ...string) {
		t.Helper()
		for _, addr := range addrs {
			require.False(t, refused(t, h.Namespace, "udp", addr, 20*time.Millisecond), addr)
		}
	}
	requireRefused := func(network string, addrs ...string) {
		t.Helper()
		for _, addr := range addrs {
			require.True(t, refused(t, h.Namespace, network, addr, time.Minute), "%s %s", network, addr)
		}
	}

	set(loopbacks...)
	for range 10 { // more than the socket's buffer holds
		requireDiscarded("127.0.0.1:53", "[::1]:53")
	}
	requireRefused("udp", "127.0.0.2:53", "127.0.0.1:54", "[::1]:54")
	requireRefused("tcp", "127.0.0.1:53")

	t.Log("another server can bind the wildcard address, and gets the queries for other addresses")
	other, err := h.ListenPacket("udp", ":53")
	require.NoError(t, err)
	requireDiscarded("127.0.0.2:53")
	require.NoError(t, other.SetReadDeadline(time.Now().Add(time.Minute)))
	_, _, err = other.ReadFrom(make([]byte, 16))
	require.NoError(t, err)
	require.NoError(t, other.Close())

	set(netip.MustParseAddr("127.0.0.2"), netip.IPv6Loopback())
	requireDiscarded("127.0.0.2:53", "[::1]:53")
	requireRefused("udp", "127.0.0.1:53")

	set()
	requireRefused("udp", "127.0.0.2:53", "[::1]:53")
}
