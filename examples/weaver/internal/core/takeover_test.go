package core

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// TestTakeOverSharedNickname removes a network after two members with one nickname have gone. The nickname
// suffices for the stations of a laptop, but not for hosts.
func TestTakeOverSharedNickname(t *testing.T) {
	for _, gone := range [][]peer.Name{{peer.StationName(1), peer.StationName(2)}, {0x020000000001, peer.StationName(2)}} {
		synctest.Test(t, func(t *testing.T) {
			underlay := nodetest.NewNetwork(t, time.Millisecond)
			open := func(host string, c Config) *Services {
				c.Range = netip.MustParsePrefix("10.32.0.0/12")
				c, err := c.WithDefaults()
				require.NoError(t, err)
				s, err := Open(t.Context(), c, underlay.Host(host).Join)
				require.NoError(t, err)
				return s
			}
			s := open("server", Config{Nickname: "server"})
			_, err := s.Networks.Create(t.Context(), network.Network{Name: "shop"})
			require.NoError(t, err)
			for _, name := range gone {
				host := fmt.Sprintf("host%x", uint64(name))
				laptop := open(host, Config{Name: name, Nickname: "laptop", Peers: []string{"server"}})
				underlay.Host(host).AddNetNS("client")
				_, err = laptop.Node.Attach(t.Context(), node.Request{NetNS: "client", Network: "shop"})
				require.NoError(t, err)
				time.Sleep(time.Minute)
				underlay.Host(host).Crash()
			}
			time.Sleep(time.Minute)
			require.ErrorContains(t, suggestRemoval(s.Networks.Remove(t.Context(), "shop")), fmt.Sprintf("run 'weaver rmpeer %s %s'", gone[0], gone[1]))

			_, err = s.TakeOver(t.Context(), "laptop")
			if !gone[0].IsStation() {
				require.ErrorIs(t, err, ipam.ErrAmbiguous)
				_, err = s.TakeOver(t.Context(), gone[0].String())
				require.NoError(t, err)
				_, err = s.TakeOver(t.Context(), gone[1].String()+"(laptop)")
			}
			require.NoError(t, err)
			require.NoError(t, s.Networks.Remove(t.Context(), "shop"))
		})
	}
}
