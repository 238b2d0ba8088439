package daemonrpc

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

func TestCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{})
		a, err := New(bus.Node(gossip.Member{Name: 1}))
		require.NoError(t, err)
		b, err := rpc.New(rpc.Config{Bus: bus.Node(gossip.Member{Name: 2, Nickname: "b"}), Channel: "weaver-rpc"})
		require.NoError(t, err)
		bus.Node(gossip.Member{Name: 3})
		rpc.Handle(b, "double", func(_ context.Context, _ peer.Name, n int) (int, error) { return 2 * n, nil })
		go func() { _ = bus.Run(t.Context()) }()
		go func() { _ = b.Run(t.Context()) }()
		synctest.Wait()

		var out int
		require.NoError(t, a.Call(t.Context(), 2, "double", 21, &out))
		require.Equal(t, 42, out)
		err = a.Call(t.Context(), 2, "halve", 21, &out)
		require.ErrorIs(t, err, rpc.ErrUnknownMethod)
		require.Equal(t, "cannot report: it does not support the request", Silence(err))

		a.Outage = func(peer.Name) string { return "the link is down" }
		err = a.Call(t.Context(), 3, "double", 21, &out)
		require.ErrorIs(t, err, rpc.ErrNoAnswer)
		require.Equal(t, "cannot report: the link is down", Silence(err))
	})
}
