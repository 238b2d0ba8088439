package sleeve_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// A modem is a socket that tracks the backlog which its datagrams would cause on an uplink.
type modem struct {
	sleeve.Conn
	rate float64

	mu        sync.Mutex
	busyUntil time.Time
	bits      float64
	backlog   time.Duration // the longest so far
}

func (m *modem) WriteBatch(msgs []sleeve.Message) (int, error) {
	n, err := m.Conn.WriteBatch(msgs)
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, msg := range msgs[:n] {
		bits := float64(8 * (14 + 20 + 8 + len(msg.Data)))
		wait := max(time.Until(m.busyUntil), 0)
		m.bits += bits
		m.backlog = max(m.backlog, wait)
		m.busyUntil = time.Now().Add(wait + time.Duration(bits/m.rate*1e9))
	}
	return n, err
}

// take returns the bits and the longest backlog since the last call.
func (m *modem) take() (bits float64, backlog time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	bits, backlog = m.bits, m.backlog
	m.bits, m.backlog = 0, 0
	return bits, backlog
}

// pacedPair returns established links, of which A has an uplink rate. B passes its frames to receive.
func pacedPair(t *testing.T, protocol string, rate int64, receive func([]overlay.Frame)) (*pair, *modem) {
	network := sleevetest.New(7)
	conn, err := network.Listen(addrA)
	require.NoError(t, err)
	uplink := &modem{Conn: conn, rate: float64(rate)}
	o, err := sleeve.New(sleeve.Config{Self: nameA, Socket: uplink, UplinkRate: rate})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- o.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})

	p := &pair{a: overlaytest.End{Self: nameA, Overlay: o, Addr: addrA}, b: memoryEnd(t, network, nameB, addrB)}
	if protocol == "sleeve2" {
		p.a, p.b = sleeve2(p.a), sleeve2(p.b)
	}
	p.Conn = overlaytest.Connect(p.a, p.b, 0x1234, testKey)
	t.Cleanup(p.Close)
	for _, side := range []*overlaytest.Side{p.A, p.B} {
		side.Params.FastFailover = protocol == "sleeve2"
	}
	p.B.Params.Receive = receive
	require.NoError(t, p.A.Prepare())
	require.NoError(t, p.B.Prepare())
	p.up(t)

	uplink.take()
	return p, uplink
}

// TestUplinkRate sends GSO frames at twice the rate, and small frames of another flow beside them.
func TestUplinkRate(t *testing.T) {
	for _, protocol := range []string{"sleeve", "sleeve2"} {
		for _, c := range []struct {
			rate     int64
			payload  int // of a GSO frame
			duration time.Duration
			maxDelay time.Duration // of a small frame, and of the modem's backlog
		}{
			{64_000, 4000, 2 * time.Minute, 600 * time.Millisecond},    // a full-size frame or probe takes 190 ms
			{9_500_000, 60000, 3 * time.Second, 25 * time.Millisecond}, // the first burst takes 20 ms
			{1_000_000_000, 60000, 50 * time.Millisecond, 25 * time.Millisecond},
		} {
			t.Run(fmt.Sprint(protocol, "/", c.rate), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					bulk, small := linktest.GSOFrame(t, overlay.TCP4, c.payload, 1300), frame(t, 100, true)
					bulk.Src, bulk.Dst = nameA, nameB
					passed := make(chan struct{}, 1)
					p, uplink := pacedPair(t, protocol, c.rate, func(frames []overlay.Frame) {
						for _, f := range frames {
							if len(f.Data) == len(small.Data) {
								passed <- struct{}{}
							}
						}
					})

					start := time.Now()
					var flood sync.WaitGroup
					flood.Go(func() {
						for time.Since(start) < c.duration {
							p.A.Link.Send([]overlay.Frame{bulk})
							time.Sleep(time.Duration(8e9 * int64(len(bulk.Data)) / c.rate / 2))
						}
					})
					for time.Since(start) < c.duration {
						time.Sleep(c.duration / 20)
						p.A.Link.Send([]overlay.Frame{small})
						select {
						case <-passed:
						case <-time.After(c.maxDelay):
							t.Errorf("a small frame has waited behind the bulk flow after %v", time.Since(start))
						}
					}

					bits, backlog := uplink.take()
					sending := time.Duration(bits / float64(c.rate) * 1e9)
					require.Less(t, sending, time.Since(start)+c.maxDelay)
					require.Greater(t, sending, time.Since(start)*97/100, "CoDel may empty the queue of a flood only briefly")
					require.Less(t, backlog, c.maxDelay)
					require.Empty(t, p.A.Events, "the link stays up")
					require.Empty(t, p.B.Events)
					flood.Wait()
				})
			})
		}
	}
}

func TestUplinkRateIsValidated(t *testing.T) {
	conn, err := sleevetest.New(1).Listen(addrA)
	require.NoError(t, err)
	defer conn.Close()

	for _, rate := range []int64{-1, 10, 31_999, 10_000_000_001} {
		_, err := sleeve.New(sleeve.Config{Self: nameA, Socket: conn, UplinkRate: rate})
		require.ErrorContains(t, err, "Config.UplinkRate: invalid rate")
	}
}
