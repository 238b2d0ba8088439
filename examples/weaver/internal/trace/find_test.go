package trace

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

func TestFindAsksOnlyForCandidates(t *testing.T) {
	web := api.Attachment{ID: "web", TAP: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}}
	web.Pod = &api.Pod{Namespace: "shop", Name: "web-0"}

	var listings int
	a := &Agent{Config: Config{Report: func(q api.Query) (r api.Report) {
		if q.Attachments {
			listings++
		}
		if q.Attachments || len(q.Containers) > 0 {
			r.Attachments = []api.Attachment{web}
		}
		return r
	}}}

	for _, text := range []string{"web", "web-0", "10.32.0.1"} {
		require.Len(t, a.find(text, match.Query(text), match.Attachments), 1, text)
		require.Len(t, a.find(text, peerQuery(text), match.ForPeer), 1, text)
	}
	require.Zero(t, listings)

	require.Len(t, a.find("shop/web-0", peerQuery("shop/web-0"), match.ForPeer), 1)
	require.Empty(t, peerQuery("/run/netns/web").Containers, "a peer's text must not be opened as a path")
}

// TestLocateOnPeer looks for a container that only another host knows.
func TestLocateOnPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		web := Endpoint{Name: "web", Addr: netip.MustParseAddr("10.32.0.1")}

		network := gossiptest.New(gossiptest.Config{})
		start := func(name peer.Name) (gossip.Bus, *daemonrpc.Service) {
			bus := network.Node(gossip.Member{Name: name, UID: 1})
			calls, err := daemonrpc.New(bus)
			require.NoError(t, err)
			go func() { _ = calls.Run(t.Context()) }()
			return bus, calls
		}
		bus, calls := start(1)
		_, other := start(2)
		rpc.Handle(other.Service, methodFind, func(_ context.Context, _ peer.Name, text string) ([]Endpoint, error) {
			if text != "web.weave.local." {
				return nil, nil
			}
			return []Endpoint{web}, nil
		})

		agent := NewAgent(Config{Bus: bus, RPC: calls, Report: func(api.Query) api.Report { return api.Report{} }})
		go func() { _ = network.Run(t.Context()) }()
		synctest.Wait()

		got, err := agent.locate(t.Context(), "web.weave.local.")
		require.NoError(t, err)
		require.Equal(t, web, got)

		_, err = agent.locate(t.Context(), "web.nonsense")
		require.ErrorContains(t, err, "no host has a container")
	})
}
