package stream

import (
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// A frame that was lost just before a change of route must not wait for its timeout. A standby gateway
// gives the active gateway less time than that to respond.
func TestRerouteRepeatsLostFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay, outage = time.Millisecond, 30 * time.Millisecond

		var cut atomic.Bool
		var muxes [3]*Mux
		for self := peer.Name(1); self <= 2; self++ {
			muxes[self] = newMux(self, func(to peer.Name, frame []byte) {
				if !cut.Load() {
					frame = slices.Clone(frame)
					time.AfterFunc(delay, func() { _ = muxes[to].Receive(self, frame) })
				}
			})
			defer muxes[self].Close(net.ErrClosed)
		}

		l, err := muxes[2].Listen("test")
		require.NoError(t, err)

		duringOutage := func(exchange func()) {
			cut.Store(true)
			time.AfterFunc(outage, func() {
				cut.Store(false)
				muxes[1].Rerouted()
			})

			began := time.Now()
			exchange()
			require.LessOrEqual(t, time.Since(began), outage+4*delay)
		}

		var client, server net.Conn
		duringOutage(func() {
			client, err = muxes[1].Dial(t.Context(), 2, "test")
			require.NoError(t, err)
			server, err = l.Accept()
			require.NoError(t, err)
		})

		transfer := func() {
			_, err := client.Write([]byte("ping"))
			require.NoError(t, err)
			_, err = io.ReadFull(server, make([]byte, 4))
			require.NoError(t, err)
		}

		// The first transfer gives the stream a sample of the round-trip time.
		transfer()
		synctest.Sleep(time.Second)
		duringOutage(transfer)
	})
}
