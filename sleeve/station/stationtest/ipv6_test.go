package stationtest_test

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

func TestIPv6(t *testing.T) {
	all := netip.MustParsePrefix("fd00:6::/64")
	for name, c := range map[string]station.Config{"derived range": {IPv6: true}, "given range": {Network6: all}, "only IPv6": {Network: all}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := stationtest.NewNetwork(5 * time.Millisecond)
				join := func(host string, peers ...string) *station.Node {
					c.Peers = peers
					n, err := network.Join(t.Context(), host, c)
					require.NoError(t, err)
					t.Cleanup(func() { require.NoError(t, n.Close()) })
					return n
				}
				db, web := join("db"), join("web", "db")
				require.Equal(t, !c.Network.IsValid(), web.Addr().Is4())
				l, err := db.Listen("tcp", ":7")
				require.NoError(t, err)
				time.Sleep(10 * time.Minute) // multicast memberships must not expire
				_, err = web.Dial("tcp6", "db:7")
				require.NoError(t, err)
				conn, err := l.Accept()
				require.NoError(t, err)
				require.Equal(t, web.Addr6(), conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr())
				_, err = web.Dial("tcp", "db:7")
				require.NoError(t, err)
			})
		})
	}
}
