package stream

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

// connectFull is like connect, but fills the listener's backlog.
func connectFull(t *testing.T) (*Mux, *Listener) {
	m, l := connect(t, 0, 0)
	for range maxPerPeer {
		c, err := m.Dial(t.Context(), 2, "test")
		require.NoError(t, err)
		require.NoError(t, c.Close())
	}
	return m, l
}

// startDials starts n dials, each of which closes its stream and reports its result.
func startDials(ctx context.Context, m *Mux, n int) <-chan error {
	errs := make(chan error, n)
	for range n {
		go func() {
			c, err := m.DialWait(ctx, 2, "test")
			if err == nil {
				err = c.Close()
			}
			errs <- err
		}()
	}
	synctest.Wait()
	return errs
}

func expectDials(t *testing.T, errs <-chan error, want error) {
	t.Helper()
	for range cap(errs) {
		require.ErrorIs(t, <-errs, want)
	}
}

func acceptEvery(l *Listener, pause time.Duration, n int) {
	for range n {
		time.Sleep(pause)
		if c, err := l.Accept(); err == nil {
			_ = c.Close()
		}
	}
}

func TestDialsWaitForStuckService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, l := connectFull(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		patient := startDials(ctx, m, 10)
		others := startDials(t.Context(), m, maxDials-10)

		expectDials(t, startDials(ctx, m, 1), gossip.ErrOverloaded)
		require.Zero(t, time.Since(began), "a full queue refuses at once")

		expectDials(t, others, gossip.ErrOverloaded)
		require.WithinDuration(t, began.Add(busyTimeout), time.Now(), time.Second)
		require.Less(t, l.mux.Stats().Refused, uint64(2*maxPerPeer), "only one dial should poll")

		acceptEvery(l, 0, 10)
		expectDials(t, patient, nil)
		require.Empty(t, m.dialQueues)
	})
}

func TestDialsWaitForSlowService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, l := connectFull(t)
		errs := startDials(t.Context(), m, 5)
		acceptEvery(l, busyTimeout/2, 5)
		expectDials(t, errs, nil)
	})
}

func TestQueuedDialsFailTogether(t *testing.T) {
	for name, tt := range map[string]struct {
		fault func(*Mux, *Listener)
		want  error
		after time.Duration
	}{
		"silent peer":     {func(_ *Mux, l *Listener) { l.mux.Close(net.ErrClosed) }, syscall.ETIMEDOUT, silenceTimeout},
		"closed listener": {func(_ *Mux, l *Listener) { _ = l.Close() }, ErrNoListener, 0},
		"closed mux":      {func(m *Mux, _ *Listener) { m.Close(net.ErrClosed) }, net.ErrClosed, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, l := connectFull(t)
				errs := startDials(t.Context(), m, 1000)
				time.Sleep(time.Second)

				began := time.Now()
				tt.fault(m, l)
				expectDials(t, errs, tt.want)
				require.WithinDuration(t, began.Add(tt.after), time.Now(), time.Second)
			})
		})
	}
}
