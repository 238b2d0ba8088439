package stationtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

// TestLeafGetsOnlyTheMDNSOfItsNetwork counts the frames on the links of two leaves, because a station
// drops the frames of other networks itself.
func TestLeafGetsOnlyTheMDNSOfItsNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := stationtest.NewNetwork(time.Millisecond)
		join := func(host string, c station.Config) *station.Node {
			c.Password = "secret"
			if host != "hub" {
				c.Peers = []string{"hub"}
			}

			n, err := network.Join(t.Context(), host, c)
			require.NoError(t, err)
			t.Cleanup(func() { _ = n.Close() })
			return n
		}
		hub, player := join("hub", station.Config{}), join("player", station.Config{NamedNetwork: "media"})
		laptop, speaker := join("laptop", station.Config{Leaf: true}), join("speaker", station.Config{Leaf: true, NamedNetwork: "media"})
		time.Sleep(time.Minute)

		received := func(n *station.Node) (frames int) {
			for _, c := range n.Status().Mesh.Connections {
				frames += int(c.Link.Received.Frames)
			}
			return frames
		}

		const packets = 20
		for _, c := range []struct{ sender, member, outsider *station.Node }{{hub, laptop, speaker}, {player, speaker, laptop}} {
			group, err := c.sender.JoinGroup("224.0.0.251:5353")
			require.NoError(t, err)
			time.Sleep(5 * time.Second)

			atMember, atOutsider := received(c.member), received(c.outsider)
			for range packets {
				_, err := group.Write([]byte("announcement"))
				require.NoError(t, err)
				time.Sleep(10 * time.Millisecond)
			}

			require.Equal(t, atMember+packets, received(c.member))
			require.Equal(t, atOutsider, received(c.outsider))
			require.NoError(t, group.Close())
		}
	})
}
