package rpc

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// start runs the services of two peers, and a third peer without one.
func start(t *testing.T, c gossiptest.Config, prepare func(a, b *Service)) (a, b *Service) {
	t.Helper()
	bus := gossiptest.New(c)
	a, err := New(bus.Node(gossip.Member{Name: 1, Nickname: "a"}))
	require.NoError(t, err)
	b, err = New(bus.Node(gossip.Member{Name: 2, Nickname: "b"}))
	require.NoError(t, err)
	bus.Node(gossip.Member{Name: 3})
	prepare(a, b)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 3)
	for _, run := range []func(context.Context) error{bus.Run, a.Run, b.Run} {
		go func() { ended <- run(ctx) }()
	}
	synctest.Wait()
	t.Cleanup(func() {
		cancel()
		for range cap(ended) {
			require.NoError(t, <-ended)
		}
	})
	return a, b
}

func TestCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := start(t, gossiptest.Config{}, func(a, b *Service) {
			for _, s := range []*Service{a, b} {
				Handle(s, "upper", func(_ context.Context, from peer.Name, in string) (any, error) {
					if in == "" {
						return nil, errors.New("nothing to write")
					}
					return strings.ToUpper(in) + from.String(), nil
				})
			}
		})
		var out string
		require.NoError(t, a.Call(t.Context(), 2, "upper", "x", &out))
		require.Equal(t, "X00:00:00:00:00:01", out)
		require.NoError(t, a.Call(t.Context(), 1, "upper", "self", &out))
		require.Equal(t, "SELF00:00:00:00:00:01", out)
		require.EqualError(t, a.Call(t.Context(), 2, "upper", "", &out), "b: nothing to write")
		require.ErrorContains(t, a.Call(t.Context(), 2, "upper", 7, &out), "invalid request")
		require.ErrorIs(t, a.Call(t.Context(), 2, "lower", "", &out), ErrUnsupported)
		require.ErrorContains(t, a.Call(t.Context(), 2, "upper", "x", new(int)), "invalid response from b")

		began := time.Now()
		require.ErrorIs(t, a.Call(t.Context(), 3, "upper", "x", &out), ErrNoAnswer)
		require.Equal(t, AnswerTime, time.Since(began))
		require.ErrorIs(t, a.Call(t.Context(), 4, "upper", "x", &out), gossip.ErrUnreachable)
		require.Empty(t, a.waiting)
	})
}

// TestTooManyRequests checks that a peer refuses requests while it serves as many as it may.
func TestTooManyRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		free := make(chan struct{})
		a, b := start(t, gossiptest.Config{}, func(_, b *Service) {
			Handle(b, "wait", func(ctx context.Context, _ peer.Name, _ string) (any, error) {
				select {
				case <-free:
				case <-ctx.Done():
				}
				return nil, nil
			})
		})
		errs := make(chan error, maxServed)
		for range maxServed {
			go func() { errs <- a.Call(t.Context(), 2, "wait", "", nil) }()
		}
		time.Sleep(time.Second)
		require.ErrorContains(t, a.Call(t.Context(), 2, "wait", "", nil), errBusy.Error())
		close(free)
		for range maxServed {
			require.NoError(t, <-errs)
		}
		require.NoError(t, a.Call(t.Context(), 2, "wait", "", nil))
		synctest.Wait()
		require.Zero(t, b.served)
	})
}

func FuzzDecode(f *testing.F) {
	f.Add(message{kind: request, id: 7, method: "host", body: []byte("{}")}.encode())
	f.Add([]byte{1, 0, 0, 0, 0, 0, 0, 0, 0, 200})
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decode(b)
		if err == nil {
			require.Equal(t, b, m.encode())
		}
	})
}
