package sleeve_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// TestSleeve2NewSecret changes the secret before the link is up, and twice in a row under traffic.
func TestSleeve2NewSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := sleevetest.New(3)
		network.SetShape(sleevetest.Shape{Delay: 5 * time.Millisecond, Jitter: 60 * time.Millisecond})
		connA, err := network.Listen(addrA)
		require.NoError(t, err)
		recorded := &recording{Conn: connA, epochs: map[byte]bool{}}
		a, b := sleeve2(newEnd(t, nameA, addrA, recorded)), sleeve2(memoryEnd(t, network, nameB, addrB))
		p := &pair{network: network, a: a, b: b, Conn: overlaytest.Connect(a, b, 9, testKey)}
		t.Cleanup(p.Close)
		require.NoError(t, p.A.Prepare())
		require.NoError(t, p.B.Prepare())
		receiver := p.B.Link.(overlay.RekeyedLink)
		receiver.Rekey()
		p.up(t)
		received := 0
		const frames = 1500
		for i := range frames {
			if i == 700 || i == 701 {
				receiver.Rekey()
			}
			p.A.Link.Send([]overlay.Frame{frame(t, 100, true)})
			time.Sleep(20 * time.Millisecond)
			received += len(arrived(p.B))
		}
		time.Sleep(time.Second)
		require.Equal(t, frames, received+len(arrived(p.B)))
		require.Equal(t, map[byte]bool{0: true, 16: true, 32: true, 48: true}, recorded.epochs)

		third, err := network.Listen(netip.MustParseAddrPort("10.0.0.66:1"))
		require.NoError(t, err)
		_, err = third.WriteBatch([]sleeve.Message{{Data: recorded.kept[0], Remote: addrB}})
		require.NoError(t, err)
		time.Sleep(11 * time.Minute) // into the second epoch of the last secret
		require.Equal(t, map[string]uint64{"not_authentic": 1}, p.B.Link.Status().Drops)
		p.A.Link.Send([]overlay.Frame{frame(t, 100, true)})
		time.Sleep(time.Second)
		require.Len(t, arrived(p.B), 1)
		require.True(t, recorded.epochs[49])
	})
}
