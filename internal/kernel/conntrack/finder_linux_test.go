package conntrack_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

func TestFinderAfterPause(t *testing.T) {
	var f *conntrack.Finder
	require.NoError(t, fill(t, 1).Do(func() (err error) { f, err = conntrack.OpenFinder(0); return err }))
	defer f.Close()
	require.NoError(t, f.ExpireDeadline())
	client, server := netip.MustParseAddrPort("10.0.0.0:1"), netip.MustParseAddrPort("192.0.2.1:53")
	original, err := f.Original(conntrack.Tuple{Protocol: unix.IPPROTO_UDP, Source: server, Destination: client})
	require.NoError(t, err)
	require.Equal(t, server, original.Destination)
}
