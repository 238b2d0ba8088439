package rpc

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// startPolling starts two services. The method "poll" of b returns when its context ends, and sends the
// time to ended.
func startPolling(t *testing.T) (a, b *Service, ended chan time.Time) {
	ended = make(chan time.Time, 1000)
	a, b = start(t, gossiptest.Config{}, func(_, b *Service) {
		Handle(b, "ping", func(context.Context, peer.Name, int) (int, error) { return 0, nil })
		Handle(b, "poll", func(ctx context.Context, _ peer.Name, _ int) (int, error) {
			<-ctx.Done()
			ended <- time.Now()
			time.Sleep(10 * time.Millisecond) // cleans up
			return 0, ctx.Err()
		})
	})
	return a, b, ended
}

// callWithoutNotice sends a request as if its notice were lost.
func callWithoutNotice(t *testing.T, a *Service, id uint64) {
	require.NoError(t, a.sender.Unicast(t.Context(), 2, message{kind: request, id: id, method: "poll", body: []byte("0")}.encode()))
}

func TestHandlerEndsWithCaller(t *testing.T) {
	for name, tt := range map[string]struct {
		after time.Duration
		call  func(t *testing.T, a, b *Service)
	}{
		"cancelled": {time.Second, func(t *testing.T, a, _ *Service) {
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			require.ErrorIs(t, a.Call(ctx, 2, "poll", 0, nil), context.Canceled)
		}},
		"deadline": {2 * time.Second, func(t *testing.T, a, _ *Service) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			require.ErrorIs(t, a.Call(ctx, 2, "poll", 0, nil), context.DeadlineExceeded)
		}},
		"the caller's longer timeout": {time.Minute, func(t *testing.T, a, _ *Service) {
			a.cfg.Timeout = time.Minute
			require.ErrorIs(t, a.Call(t.Context(), 2, "poll", 0, nil), ErrNoAnswer)
		}},
		"a longer deadline": {time.Minute, func(t *testing.T, a, _ *Service) {
			err := a.Call(within(t, time.Minute), 2, "poll", 0, nil)
			require.ErrorIs(t, err, ErrNoAnswer)
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}},
		"a configured timeout limits a longer deadline": {7 * time.Second, func(t *testing.T, a, _ *Service) {
			a.cfg.Timeout = 7 * time.Second
			require.ErrorIs(t, a.Call(within(t, time.Minute), 2, "poll", 0, nil), ErrNoAnswer)
		}},
		"the caller leaves": {time.Hour, func(t *testing.T, a, b *Service) {
			callWithoutNotice(t, a, 1)
			require.NoError(t, a.sender.Unicast(t.Context(), 2, notice(1, 24*time.Hour).encode()))
			time.Sleep(time.Hour)
			receiver{b}.OnPeerGone(1)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b, ended := startPolling(t)
				began := time.Now()
				tt.call(t, a, b)
				time.Sleep(time.Second)
				require.Len(t, ended, 1)
				require.InDelta(t, tt.after, (<-ended).Sub(began), float64(100*time.Millisecond))
				synctest.Wait()
				require.Empty(t, b.incoming.requests)
			})
		})
	}
}

func TestAbandonedCallsFreeTheirSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := startPolling(t)
		ctx, cancel := context.WithCancel(t.Context())
		errs := make(chan error)
		for range b.cfg.MaxHandlers {
			go func() { errs <- a.Call(ctx, 2, "poll", 0, nil) }()
		}
		time.Sleep(time.Second)
		cancel()
		for range b.cfg.MaxHandlers {
			require.ErrorIs(t, <-errs, context.Canceled)
		}
		require.NoError(t, a.Call(t.Context(), 2, "ping", 0, nil), "the handlers are still cleaning up")
	})
}

func TestHandlerEndsIfNoticeIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, ended := startPolling(t)
		began := time.Now()
		callWithoutNotice(t, a, 1)

		require.WithinDuration(t, began.Add(noticeTimeout), <-ended, 100*time.Millisecond)
	})
}

func TestLateNoticeReplacesTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, ended := startPolling(t)
		callWithoutNotice(t, a, 1)
		time.Sleep(time.Second)

		deadline := time.Now().Add(2 * noticeTimeout)
		require.NoError(t, a.sender.Unicast(t.Context(), 2, notice(1, 2*noticeTimeout).encode()))
		require.WithinDuration(t, deadline, <-ended, 100*time.Millisecond)
	})
}

// TestStubbornHandlers checks that MaxHandlers also holds for handlers that ignore their context.
func TestStubbornHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started, free := make(chan struct{}, 100), make(chan struct{})
		defer close(free)
		a, b := start(t, gossiptest.Config{}, func(_, b *Service) {
			Handle(b, "hang", func(context.Context, peer.Name, int) (int, error) {
				started <- struct{}{}
				<-free
				return 0, nil
			})
		})
		for range b.cfg.MaxHandlers {
			require.ErrorIs(t, a.Call(t.Context(), 2, "hang", 0, nil), ErrNoAnswer)
		}
		require.ErrorContains(t, a.Call(t.Context(), 2, "hang", 0, nil), "too many requests")
		require.Len(t, started, b.cfg.MaxHandlers, "calls are never retried")
	})
}

func TestSizeLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := start(t, gossiptest.Config{}, func(_, b *Service) {
			Handle(b, "repeat", func(_ context.Context, _ peer.Name, s string) (string, error) { return strings.Repeat(s, 100), nil })
			Handle(b, "length", func(_ context.Context, _ peer.Name, s string) (int, error) { return len(s), nil })
		})
		call := func(method string, size int) error {
			return a.Call(t.Context(), 2, method, strings.Repeat("x", size-len(`""`)), nil)
		}
		require.NoError(t, call("length", 64<<10))
		require.ErrorContains(t, call("length", 64<<10+1), "exceed the limit")
		require.NoError(t, call("repeat", 52_000))
		require.ErrorContains(t, call("repeat", 53_000), "response too large")
	})
}

func TestLongCallEndsWithTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := startPolling(t)
		time.AfterFunc(time.Second, func() { _ = b.Close() })

		for range 2 { // the second call finds no service
			began := time.Now()
			require.ErrorIs(t, a.Call(within(t, time.Hour), 2, "poll", 0, nil), ErrNoAnswer)
			require.Equal(t, defaultTimeout, time.Since(began))
		}
	})
}
