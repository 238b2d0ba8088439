package network_test

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// A barePeer has the record and the channels of a Registry, but does only what the test tells it.
type barePeer struct {
	records *gossip.Map
	calls   *rpc.Service
	stop    func()
}

// startBare starts such a peer, and waits until it has exchanged the map with the hosts.
func (c *cluster) startBare(name peer.Name) *barePeer {
	node := c.bus.Node(gossip.Member{Name: name, UID: 1})
	records, err := gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "overweave-networks"})
	require.NoError(c.t, err)
	calls, err := rpc.New(rpc.Config{Bus: node, Channel: "overweave-networks-rpc"})
	require.NoError(c.t, err)
	require.NoError(c.t, records.Set("peer/"+name.String(), []byte(`{"run":"m1"}`), gossip.WhileMember()))

	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = records.Run(ctx) })
	wg.Go(func() { _ = calls.Run(ctx) })
	node.Start()
	time.Sleep(10 * time.Second)

	return &barePeer{records: records, calls: calls, stop: func() {
		cancel()
		wg.Wait()
		node.Crash()
	}}
}

// announce writes a network without any facts about it.
func (p *barePeer) announce(t *testing.T, n network.Network) {
	value, err := json.Marshal(n)
	require.NoError(t, err)
	require.NoError(t, p.records.Set("network/"+n.ID, value))
}

// announceRemoval writes a removal with a value, and erases the network.
func (p *barePeer) announceRemoval(t *testing.T, id, value string) {
	require.NoError(t, p.records.Set("removed/"+id, []byte(value), gossip.WithTTL(10*time.Minute)))
	require.NoError(t, p.records.Set("network/"+id, nil, gossip.WithTTL(time.Second)))
}
