package link

import (
	"bytes"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// kilobyte is a datagram that takes 1,000 bytes on the wire.
var kilobyte = []udp.Message{{Data: make([]byte, 1000-14-20-8), Remote: netip.MustParseAddrPort("192.0.2.1:6783")}}

// pacedLink returns a link on an uplink of 100,000 bytes a second, and the number of frames that it has
// sent. Each frame takes a kilobyte.
func pacedLink(t *testing.T) (*Base, *atomic.Int64) {
	l, sent := &Base{Local: &Local{Pacer: NewPacer(800_000)}}, new(atomic.Int64)
	l.InitPacing(func(frames []overlay.Frame) {
		for range frames {
			sent.Add(1)
			l.Local.Pacer.charge(kilobyte)
		}
	})
	t.Cleanup(l.Local.Pacer.Start())
	return l, sent
}

func TestProbesCountButCannotStarveFrames(t *testing.T) {
	for probes, want := range map[int]float64{0: 100, 50: 50, 500: 25} { // per second
		synctest.Test(t, func(t *testing.T) {
			l, sent := pacedLink(t)
			const seconds = 50
			for i := range seconds * 500 {
				if i%500 < probes {
					l.Local.Pacer.charge(kilobyte)
				}
				l.Pace([]overlay.Frame{{Data: make([]byte, 900)}})
				time.Sleep(2 * time.Millisecond)
			}
			require.InDelta(t, want, float64(sent.Load())/seconds, 2, "%d probes a second", probes)
		})
	}
}

func TestIdleUplinkSavesNoCredit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, sent := pacedLink(t)
		time.Sleep(time.Hour)
		for range 20 {
			l.Pace([]overlay.Frame{{Data: make([]byte, 900)}})
		}
		synctest.Wait()
		require.Positive(t, sent.Load())
		require.LessOrEqual(t, sent.Load(), int64(3))
	})
}

func TestOnlyEnvelopesBypassTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, sent := pacedLink(t)
		for range 10 {
			l.Local.Pacer.charge(kilobyte)
		}

		envelopes := []overlay.Frame{{Data: make([]byte, 900)}}
		l.Local.Pacer.Bypass(envelopes, func(frames []overlay.Frame) {
			l.Pace([]overlay.Frame{{Data: bytes.Clone(frames[0].Data)}})
			l.Pace(frames)
		})
		l.Pace(envelopes)
		synctest.Wait()
		require.EqualValues(t, 1, sent.Load())

		time.Sleep(time.Second)
		require.EqualValues(t, 3, sent.Load())
	})
}
