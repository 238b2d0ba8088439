package lists

import (
	"errors"
	"fmt"
	"sync"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
)

// GateConfig configures a [Gate].
type GateConfig struct {
	// Config names the tables and the log. Its NetNS must be zero, because a Host is always in the
	// namespace of its process.
	Config

	// Endpoints are the workloads that were attached before this process started.
	Endpoints []acl.Endpoint

	// Denies reports whether the current rules deny a connection. After the Host has restored missing
	// rules, it ends the open connections for which Denies returns true. Required.
	Denies func(allow.Connection) bool
	// Restored, if not nil, is called after each such repair, with the number of ended connections.
	//
	// [hostnet.Host.Run] calls both functions, but not before the first update. They may take a lock
	// that you hold while you call the Gate.
	Restored func(ended int)
}

// A Gate enforces rules as a part of the protections of a [hostnet.Host]. It does the work of both a
// [Filter] and a [Guard]. A connection must pass the Gate's rules and any access rules of a node.
//
// Pass every workload that the rules restrict or trust to [Gate.Set]. The Gate guards the ports of
// those endpoints. If all addresses of an endpoint have subjects for a direction, the Gate also blocks
// that direction while the rules are missing, and for ingress it drops broadcast. An endpoint with
// [acl.Endpoint.OpenIngress] gets that treatment only for egress.
//
// A Gate is safe for concurrent use. It needs no cleanup, and its rules outlive the process.
type Gate struct {
	source *gate.Source

	mu        sync.Mutex // guards the fields below, and the source
	checker   checker
	rules     rules
	loaded    bool                        // Apply has been called
	endpoints map[string]acl.Endpoint     // by port
	demanded  map[string]gate.Restriction // what the gate has been told, by port
	unlogged  uint64
}

// NewGate adds a Gate to a Host. A Host can have one Gate. Call NewGate before [hostnet.Host.Run], and
// not concurrently with methods of the Host. The rules of the previous run stay until the first update.
//
// The error wraps [errors.ErrUnsupported] if the bridge's frames do not pass nftables, because of the
// Host's mode or the kernel. A [Filter] may still work in that case.
func NewGate(h *hostnet.Host, c GateConfig) (*Gate, error) {
	if h == nil || c.Denies == nil {
		return nil, errors.New("lists: a Host and GateConfig.Denies are required")
	}

	keeper := keeperOf(h)
	switch {
	case c.NetNS != 0:
		return nil, errors.New("lists: GateConfig.NetNS must be zero")
	case keeper.HasSource(gate.Policies):
		return nil, errors.New("lists: the Host already has a Gate")
	case !keeper.SupportsLists():
		return nil, fmt.Errorf("lists: the bridge's frames do not pass nftables: %w", errors.ErrUnsupported)
	}

	c.Config = c.withDefaults()
	g := &Gate{rules: newRules(), endpoints: byPort(c.Endpoints), demanded: map[string]gate.Restriction{}}
	g.source = keeper.AddSource(gate.SourceConfig{
		Kind:     gate.Policies,
		Table:    c.Table,
		LogGroup: c.LogGroup,
		Ports:    g.takePortChanges(),
		Lock:     &g.mu,
		Rules:    func() gate.Change { return gate.Change{Update: g.rules.all()} },
		Judge:    func(flow gate.Flow) gate.Fate { return fateOf(flow, c.Denies) },
		Restored: c.Restored,
	})
	return g, nil
}

func keeperOf(h *hostnet.Host) *gate.Keeper { return (*host.Host)(h).Gate() }

func byPort(list []acl.Endpoint) map[string]acl.Endpoint {
	endpoints := map[string]acl.Endpoint{}
	for _, e := range list {
		endpoints[e.Port] = e
	}
	return endpoints
}

// Apply changes the rules, and restricts the ports of the endpoints that have subjects. The first update
// must be a reset. The Gate keeps the update's chains, so the caller must not modify them.
//
// If the update is invalid, nothing changes, and the next update must be a reset. The error wraps
// [errors.ErrUnsupported] if the update has a part that only a node's access rules use. After the kernel has
// refused an update, the Host keeps trying to write it.
func (g *Gate) Apply(u acl.Update) error {
	if u.Empty() {
		return nil
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.checker.admit(u); err != nil {
		return err
	}

	g.rules.apply(u)
	g.loaded = true
	return g.write(u)
}

// Reset replaces all endpoints. Like Set and Delete, it has no effect on the kernel before the first update.
func (g *Gate) Reset(list []acl.Endpoint) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endpoints = byPort(list)
	return g.write(acl.Update{})
}

// Set adds an endpoint, or replaces the endpoint with the same port.
func (g *Gate) Set(e acl.Endpoint) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endpoints[e.Port] = e
	return g.write(acl.Update{})
}

// Delete removes the endpoint with a port.
func (g *Gate) Delete(port string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.endpoints, port)
	return g.write(acl.Update{})
}

func (g *Gate) write(u acl.Update) error {
	if !g.loaded {
		return nil
	}
	return g.source.Apply(gate.Change{Update: u, Ports: g.takePortChanges()})
}

// takePortChanges returns the restrictions that have changed. The caller must pass them to the gate.
func (g *Gate) takePortChanges() map[string]gate.PortChange {
	changes := map[string]gate.PortChange{}
	for port := range g.demanded {
		if _, exists := g.endpoints[port]; !exists {
			changes[port] = gate.PortChange{}
			delete(g.demanded, port)
		}
	}
	for port, e := range g.endpoints {
		wanted := gate.Restriction{
			Guarded: true,
			Sent:    g.rules.judges(e.Addrs, acl.Egress),
			// A workload may have a chain only to enforce the rules of its peers, and must then get broadcast.
			Received: !e.OpenIngress && g.rules.judges(e.Addrs, acl.Ingress),
		}
		if wanted != g.demanded[port] {
			changes[port] = gate.PortChange{Restriction: wanted, MAC: e.MAC}
			g.demanded[port] = wanted
		}
	}
	return changes
}

// Check returns an error if the Host has failed to write or restore the rules.
func (g *Gate) Check() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unlogged = g.source.Unlogged()
	return g.source.Err()
}

// Unlogged is like [Filter.Unlogged].
func (g *Gate) Unlogged() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.unlogged
}

// Disconnect is like [Filter.Disconnect].
func (g *Gate) Disconnect(denied func(allow.Connection) bool) (int, error) {
	return g.source.Review(func(flow gate.Flow) gate.Fate { return fateOf(flow, denied) })
}

func fateOf(flow gate.Flow, denied func(allow.Connection) bool) gate.Fate {
	if denied(flow.Connection) {
		return gate.End
	}
	return gate.Keep
}
