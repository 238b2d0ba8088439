package rpc

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A lateSender has no routes until a given time.
type lateSender struct {
	gossip.Sender
	routed time.Time
}

func (s lateSender) Unicast(ctx context.Context, to peer.Name, msg []byte) error {
	if time.Now().Before(s.routed) {
		return gossip.ErrUnreachable
	}
	return s.Sender.Unicast(ctx, to, msg)
}

// startWithLateRoute is like start, but b learns of the route to a only after a delay.
func startWithLateRoute(t *testing.T, delay time.Duration) (a, b *Service) {
	return start(t, gossiptest.Config{}, func(_, b *Service) {
		b.sender = lateSender{b.sender, time.Now().Add(delay)}
		Handle(b, "echo", func(_ context.Context, _ peer.Name, in string) (string, error) { return in, nil })
	})
}

func TestResponseWaitsForRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := startWithLateRoute(t, time.Second)

		var out string
		require.NoError(t, a.Call(t.Context(), 2, "echo", "hello", &out))
		require.Equal(t, "hello", out)
	})
}

func TestUnreachableCallerFreesItsSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := startWithLateRoute(t, time.Hour)
		for range 3 * cap(b.slots) {
			go func() { _ = a.Call(t.Context(), 2, "echo", "hello", nil) }()
		}

		time.Sleep(time.Second)
		require.Len(t, b.slots, cap(b.slots))

		time.Sleep(routeTimeout)
		require.Empty(t, b.slots)
	})
}
