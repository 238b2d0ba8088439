package network_test

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// A legacyPeer replicates networks as release 0.6 does. It keeps all removals, drops the fields that it
// does not know, and writes every record that the map lacks. It handles no calls unless a test adds them.
type legacyPeer struct {
	records *gossip.Map
	calls   *rpc.Service
	stop    func()
	passive atomic.Bool // it ignores the changes of the map

	mu       sync.Mutex
	networks map[string]network.Network
	removed  map[string]bool
}

// startLegacy starts such a peer with some stored networks and removals.
func (c *cluster) startLegacy(name peer.Name, networks []network.Network, removed ...string) *legacyPeer {
	p := &legacyPeer{networks: map[string]network.Network{}, removed: map[string]bool{}}
	node := c.bus.Node(gossip.Member{Name: name, UID: 1})
	var err error
	p.records, err = gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "overweave-networks"})
	require.NoError(c.t, err)
	p.calls, err = rpc.New(rpc.Config{Bus: node, Channel: "overweave-networks-rpc"})
	require.NoError(c.t, err)
	require.NoError(c.t, p.records.Set("peer/"+name.String(), []byte("{}"), gossip.WhileMember()))
	for _, n := range networks {
		p.networks[n.ID] = n
		p.reconcile(n.ID)
	}
	for _, id := range removed {
		p.removed[id] = true
		p.reconcile(id)
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	for _, run := range []func(context.Context) error{p.records.Run, p.calls.Run, p.follow} {
		wg.Go(func() { _ = run(ctx) })
	}
	node.Start()
	p.stop = func() { cancel(); wg.Wait(); node.Crash() }
	return p
}

func (p *legacyPeer) follow(ctx context.Context) error {
	for e := range p.records.Watch(ctx) {
		if p.passive.Load() {
			continue
		}
		if kind, id, _ := strings.Cut(e.Key, "/"); kind == "network" || kind == "removed" {
			p.reconcile(id)
		}
	}
	return nil
}

func (p *legacyPeer) reconcile(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, hasRemoval := p.records.Get("removed/" + id)
	value, hasNetwork := p.records.Get("network/" + id)
	var n network.Network
	if hasRemoval {
		p.removed[id] = true
		delete(p.networks, id)
	} else if json.Unmarshal(value, &n) == nil && !p.removed[id] {
		p.networks[id] = n
	}
	if n, exists := p.networks[id]; exists && !hasNetwork {
		value, _ = json.Marshal(n)
		_ = p.records.Set("network/"+id, value)
	} else if p.removed[id] && !hasRemoval {
		_ = p.records.Set("removed/"+id, nil)
	}
}

func (p *legacyPeer) list() (list []network.Network) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range p.networks {
		list = append(list, n)
	}
	return list
}
