package ratelimit

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// failAll counts the failures that addr is allowed without waiting.
func failAll(g *Guesses, addr netip.Addr) (n int) {
	impatient, cancel := context.WithCancel(context.Background())
	cancel()

	for {
		if _, err := g.Begin(impatient, addr); err != nil {
			return n
		}
		n++
	}
}

func TestGuessesBySource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guesses
		for _, step := range []struct {
			addr string
			want int
		}{{"192.0.2.1", 100}, {"192.0.2.2", 100}, {"2001:db8::1", 100}, {"2001:db8::2", 0}, {"2001:db8:0:1::1", 100}, {"fe80::1%eth0", 100}} {
			require.Equal(t, step.want, failAll(&g, netip.MustParseAddr(step.addr)), step.addr)
		}
		time.Sleep(time.Second)
		require.Equal(t, 10, failAll(&g, netip.MustParseAddr("192.0.2.1")))
	})
}

func TestGuessesFromManySources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guesses
		total, addr := 0, netip.MustParseAddr("10.0.0.0")
		for range 1000 {
			addr = addr.Next()
			total += failAll(&g, addr)
		}
		require.Equal(t, (maxSources+1)*guessBurst, total)

		time.Sleep(guessBurst * guessInterval)
		require.Equal(t, guessBurst, failAll(&g, addr))
		require.Len(t, g.sources, 1, "sources are forgotten once they have recovered")
	})
}

// After a hub has restarted, all its peers connect at once, possibly through one proxy.
func TestGuessesAdmitACrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guesses
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for range 1000 {
			wg.Go(func() {
				succeeded, err := g.Begin(ctx, netip.Addr{})
				if err != nil {
					t.Error(err)
					return
				}
				time.Sleep(50 * time.Millisecond)
				succeeded()
			})
		}
		wg.Wait()

		failAll(&g, netip.Addr{})
		cancel()
		_, err := g.Begin(ctx, netip.Addr{})
		require.ErrorIs(t, err, context.Canceled)
	})
}

// Waiting exchanges get their turns at the limited rate, and a success in between adds no turn.
func TestWaitingGuessesKeepTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guesses
		var failures atomic.Int64
		for range 1000 {
			go func() {
				if _, err := g.Begin(t.Context(), netip.Addr{}); err == nil {
					failures.Add(1)
				}
			}()
		}
		synctest.Wait()
		require.EqualValues(t, guessBurst, failures.Load())

		began := time.Now()
		for range 50 {
			asked := time.Now()
			succeeded, err := g.Begin(t.Context(), netip.Addr{})
			require.NoError(t, err)
			require.LessOrEqual(t, time.Since(asked), guessInterval, "the newest exchange has the next turn")

			succeeded()
			synctest.Wait()
			require.EqualValues(t, guessBurst+time.Since(began)/guessInterval, failures.Load())
		}
	})
}
