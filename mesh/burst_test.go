package mesh

import (
	"context"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// inBurst makes n simultaneous calls, and returns the first error.
func inBurst(n int, call func() error) error {
	var g errgroup.Group
	for range n {
		g.Go(call)
	}
	return g.Wait()
}

func TestBurstOfHTTPRequests(t *testing.T) {
	for _, oldRelay := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, _, b := relayed(t, meshtest.NewNetwork(10*time.Millisecond), oldRelay)
			listener, err := b.Listen("web")
			require.NoError(t, err)
			server := http.Server{Handler: http.NotFoundHandler()}
			go func() { _ = server.Serve(listener) }()
			defer server.Close()

			// Without keep-alive, every request needs a stream of its own.
			transport := &http.Transport{DialContext: a.DialContext, DisableKeepAlives: true}
			client := http.Client{Transport: transport, Timeout: 5 * time.Second}
			require.NoError(t, inBurst(2000, func() error {
				response, err := client.Get("http://" + StreamAddr{name(3), "web"}.Host())
				if err != nil {
					return err
				}
				return response.Body.Close()
			}))
		})
	}
}

func TestDialTimesOutAtFullBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), false)
		_, err := b.Listen("stuck")
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = inBurst(300, func() error {
			_, err := a.Dial(ctx, name(3), "stuck")
			return err
		})
		require.ErrorIs(t, err, gossip.ErrOverloaded)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.True(t, err.(net.Error).Timeout())
	})
}

// sleepService returns a client on a. The method "sleep" of b takes the time that its request names.
func sleepService(t *testing.T, a, b *running) *rpc.Service {
	client, err := rpc.New(rpc.Config{Bus: a})
	require.NoError(t, err)
	server, err := rpc.New(rpc.Config{Bus: b})
	require.NoError(t, err)

	rpc.Handle(server, "sleep", func(ctx context.Context, _ peer.Name, d time.Duration) (int, error) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
		return 0, ctx.Err()
	})
	go func() { _ = server.Run(t.Context()) }()
	time.Sleep(time.Second)
	return client
}

func TestBurstOfCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), false)
		client := sleepService(t, a, b)
		require.NoError(t, inBurst(8000, func() error {
			return client.Call(t.Context(), name(3), "sleep", 5*time.Millisecond, nil)
		}))
	})
}

func TestLongCallEndsWithPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, b := relayed(t, meshtest.NewNetwork(time.Millisecond), false)
		client := sleepService(t, a, b)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		began := time.Now()
		time.AfterFunc(time.Minute, func() { b.stop() })
		require.ErrorIs(t, client.Call(ctx, name(3), "sleep", time.Hour, nil), rpc.ErrNoAnswer)
		require.InDelta(t, 65, time.Since(began).Seconds(), 5)
	})
}
