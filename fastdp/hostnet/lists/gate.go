package lists

import (
	"sync"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/host/gate"
)

// GateConfig configures a [Gate]. Only Endpoints is optional.
type GateConfig struct {
	Gate      *gate.Keeper
	Table     string
	LogGroup  uint16
	Endpoints []acl.Endpoint // the pods of previous runs
	Denies    func(allow.Connection) bool
	Restored  func(ended int)
}

// A Gate is both the Gate and the Guard of package enforce. It is safe for concurrent use.
type Gate struct {
	source *gate.Source

	mu        sync.Mutex // guards the fields below, and the source
	rules     rules
	loaded    bool                        // Apply has been called
	endpoints map[string]acl.Endpoint     // by port
	demanded  map[string]gate.Restriction // what the gate has been told, by port
	unlogged  uint64
}

// NewGate adds a Gate to a gate that is not running yet. The rules of the previous run stay until the first call of Apply.
func NewGate(c GateConfig) *Gate {
	f := &Gate{rules: newRules(), endpoints: byPort(c.Endpoints), demanded: map[string]gate.Restriction{}}
	f.source = c.Gate.AddSource(gate.SourceConfig{
		Kind:     gate.Policies,
		Table:    c.Table,
		LogGroup: c.LogGroup,
		Ports:    f.takePortChanges(),
		Lock:     &f.mu,
		Rules:    func() gate.Change { return gate.Change{Update: f.rules.all()} },
		Judge:    func(flow gate.Flow) gate.Fate { return fateOf(flow, c.Denies) },
		Restored: c.Restored,
	})
	return f
}

func byPort(list []acl.Endpoint) map[string]acl.Endpoint {
	endpoints := map[string]acl.Endpoint{}
	for _, e := range list {
		endpoints[e.Port] = e
	}
	return endpoints
}

// Apply changes the rules, and restricts the ports of the pods that they isolate. After an error, the gate keeps
// trying to write the change.
func (f *Gate) Apply(u acl.Update) error {
	if u.Empty() {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules.apply(u)
	f.loaded = true
	return f.write(u)
}

// Reset replaces all endpoints.
func (f *Gate) Reset(list []acl.Endpoint) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.endpoints = byPort(list)
	return f.write(acl.Update{})
}

// Set adds or replaces an endpoint.
func (f *Gate) Set(e acl.Endpoint) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.endpoints[e.Port] = e
	return f.write(acl.Update{})
}

// Delete removes the endpoint with a port.
func (f *Gate) Delete(port string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.endpoints, port)
	return f.write(acl.Update{})
}

func (f *Gate) write(u acl.Update) error {
	if !f.loaded {
		return nil
	}
	return f.source.Apply(gate.Change{Update: u, Ports: f.takePortChanges()})
}

// takePortChanges returns the restrictions that have changed. The caller must pass them to the gate.
func (f *Gate) takePortChanges() map[string]gate.PortChange {
	changes := map[string]gate.PortChange{}
	for port := range f.demanded {
		if _, exists := f.endpoints[port]; !exists {
			changes[port] = gate.PortChange{}
			delete(f.demanded, port)
		}
	}
	for port, e := range f.endpoints {
		wanted := gate.Restriction{
			Guarded: true,
			Sent:    f.rules.judges(e.Addrs, acl.Egress),
			// A pod also has a chain if it is only the peer of another pod's Deny rule, but must then get broadcast.
			Received: e.DropBroadcast && f.rules.judges(e.Addrs, acl.Ingress),
		}
		if wanted != f.demanded[port] {
			changes[port] = gate.PortChange{Restriction: wanted, MAC: e.MAC}
			f.demanded[port] = wanted
		}
	}
	return changes
}

// Check returns an error if the gate has failed to restore the rules.
func (f *Gate) Check() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unlogged = f.source.Unlogged()
	return f.source.Err()
}

// Unlogged returns the number of denied packets above the log's rate, as of the last call of Check.
func (f *Gate) Unlogged() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unlogged
}

// Disconnect ends the connections for which denied returns true, and returns their number.
func (f *Gate) Disconnect(denied func(allow.Connection) bool) (int, error) {
	return f.source.Review(func(flow gate.Flow) gate.Fate { return fateOf(flow, denied) })
}

func fateOf(flow gate.Flow, denied func(allow.Connection) bool) gate.Fate {
	if denied(flow.Connection) {
		return gate.End
	}
	return gate.Keep
}
