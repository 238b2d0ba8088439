package trace

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// TestLocateOnOlderPeer uses a peer that answers as release 0.5 does, which ignores the end of a name.
func TestLocateOnOlderPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		web := Endpoint{Name: "web", Addr: netip.MustParseAddr("10.32.0.1")}
		db := Endpoint{Name: "db.shop.weave.local", Network: "shop", Addr: netip.MustParseAddr("10.40.0.1")}
		right := map[string]Endpoint{"web": web, "web.weave.local.": web, "id.with.dots": web, "db.shop": db, "id.shop.weave.local": db}
		wrong := map[string]Endpoint{"web.nonsense": web, "alias.nonsense": web, "db.shop.nonsense": db}

		network := gossiptest.New(gossiptest.Config{})
		start := func(name peer.Name) (gossip.Bus, *daemonrpc.Service) {
			bus := network.Node(gossip.Member{Name: name, UID: 1})
			calls, err := daemonrpc.New(bus)
			require.NoError(t, err)
			go func() { _ = calls.Run(t.Context()) }()
			return bus, calls
		}
		bus, calls := start(1)
		_, older := start(2)
		rpc.Handle(older.Service, methodFind, func(_ context.Context, _ peer.Name, text string) (any, error) {
			if e, ok := right[text]; ok {
				return []Endpoint{e}, nil
			}
			return []Endpoint{wrong[text]}, nil
		})
		agent := NewAgent(Config{Bus: bus, RPC: calls, Report: func() api.Report { return api.Report{} }, Resolve: func(name string) []netip.Addr {
			return map[string][]netip.Addr{"alias": {web.Addr}}[name]
		}})
		go func() { _ = network.Run(t.Context()) }()
		synctest.Wait()
		for text, want := range right {
			got, err := agent.locate(t.Context(), text)
			require.NoError(t, err)
			require.Equal(t, want, got, text)
		}
		for text := range wrong {
			_, err := agent.locate(t.Context(), text)
			require.ErrorContains(t, err, "no host has a container", text)
		}
	})
}
