package rpc

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// TestQueue sends a burst to 16 handlers. Each call must succeed, or be refused without having run.
func TestQueue(t *testing.T) {
	for name, tt := range map[string]struct {
		calls, size    int
		work, deadline time.Duration
		succeed        int
	}{
		"longer than the default timeout": {2000, 2, 20 * time.Second, time.Hour, 2000},
		"the time runs out in the queue":  {50, 2, 2300 * time.Millisecond, 5 * time.Second, 32},
		"too many requests":               {maxWaiting + 500, 2, time.Millisecond, 5 * time.Second, 16 + maxWaiting},
		"too many bytes":                  {540, maxRequest, time.Second, time.Hour, 16 + maxWaitingBytes/maxRequest},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var handled, succeeded atomic.Int64
				arrived := make(chan struct{})
				a, b := start(t, gossiptest.Config{}, func(_, b *Service) {
					b.handlers["work"] = func(ctx context.Context, _ peer.Name, _ []byte) (any, error) {
						handled.Add(1)
						<-arrived
						time.Sleep(tt.work)
						return nil, ctx.Err()
					}
				})

				ctx := within(t, tt.deadline)
				text := strings.Repeat("x", tt.size-len(`""`))
				var wg sync.WaitGroup
				for i := range tt.calls {
					if i == b.cfg.MaxHandlers {
						time.Sleep(50 * time.Millisecond) // the first requests leave the queue
					}
					wg.Go(func() {
						if err := a.Call(ctx, 2, "work", text, nil); err != nil {
							assert.ErrorIs(t, err, gossip.ErrOverloaded)
							assert.EqualError(t, err, "b: too many requests")
							return
						}
						succeeded.Add(1)
					})
				}
				time.Sleep(50 * time.Millisecond)
				close(arrived)
				wg.Wait()
				synctest.Wait()

				require.EqualValues(t, tt.succeed, succeeded.Load())
				require.EqualValues(t, tt.succeed, handled.Load())
				require.Empty(t, b.incoming.requests)
				require.Zero(t, b.incoming.admitted)
				require.Zero(t, b.incoming.queuedBytes)
			})
		})
	}
}

func TestCancelledCallLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, ended := startPolling(t)
		for range b.cfg.MaxHandlers {
			go func() { _ = a.Call(t.Context(), 2, "poll", 0, nil) }()
		}
		time.Sleep(time.Second)

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		require.ErrorIs(t, a.Call(ctx, 2, "poll", 0, nil), context.Canceled)
		time.Sleep(time.Minute)
		require.Len(t, ended, b.cfg.MaxHandlers)
	})
}

// TestHandlerErrorIsNoOverload matters because callers may repeat a call that was refused.
func TestHandlerErrorIsNoOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := start(t, gossiptest.Config{}, func(_, b *Service) {
			Handle(b, "fail", func(context.Context, peer.Name, int) (int, error) {
				return 0, errors.New("too many requests")
			})
		})

		err := a.Call(t.Context(), 2, "fail", 0, nil)
		require.EqualError(t, err, "b: too many requests")
		require.NotErrorIs(t, err, gossip.ErrOverloaded)
	})
}
