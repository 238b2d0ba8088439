package sleeve_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

func TestListenWithoutIPv6(t *testing.T) {
	if !labtest.RequireKernel(t, lab.NoIPv6) {
		return
	}

	loopback := netip.MustParseAddr("127.0.0.1")
	for _, all := range []netip.Addr{{}, netip.IPv6Unspecified(), netip.IPv4Unspecified()} {
		s, err := sleeve.Listen(netip.AddrPortFrom(all, 0))
		require.NoError(t, err, all)
		defer s.Close()
		require.Equal(t, netip.IPv4Unspecified(), s.LocalAddr().Addr())
		_, err = s.PathMTU(loopback)
		require.NoError(t, err)

		portable, err := udp.ListenPortable(netip.AddrPortFrom(all, 0))
		require.NoError(t, err, all)
		defer portable.Close()

		to := netip.AddrPortFrom(loopback, portable.LocalAddr().Port())
		_, err = s.WriteBatch([]sleeve.Message{{Data: []byte("hello"), Remote: to}})
		require.NoError(t, err)
		received := []udp.Message{{Data: make([]byte, 100)}}
		_, err = portable.ReadBatch(0, received)
		require.NoError(t, err)
		require.Equal(t, "hello", string(received[0].Data))
	}

	_, err := sleeve.Listen(netip.MustParseAddrPort("[::1]:0"))
	require.Error(t, err, "a specific address has no fallback")
}
