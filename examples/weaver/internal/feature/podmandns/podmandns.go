// Package podmandns is the daemon feature that adds the overlay's names to the DNS of Podman containers.
//
// Podman tells a network plugin neither about --dns nor about the container's other networks. If the plugin
// returns a name server, Podman drops --dns, and lists that server and its own aardvark-dns in random order,
// although each server denies the other's names. The plugin therefore returns no server, and Podman writes
// the resolv.conf that the container would have without the overlay. A relay in the container's namespace
// intercepts the queries, sends those for the overlay's names to the daemon's DNS server, and passes the
// other queries to their original destination; see package dnsrelay. When the daemon has been down for longer than
// the relay's lease, persistent rules in the namespace send all queries to the address of the daemon's server.
package podmandns

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const (
	// label marks the workloads that depend on a relay, so that the next run starts their relays again.
	// Its value is rules.hostServers in JSON, because a container's resolv.conf keeps listing those servers
	// after the host has changed its own.
	label = "overweave.dns-relay"
	// sweepInterval is how often relays that have failed to start are retried, and abandoned relays are closed.
	sweepInterval = 10 * time.Second
)

// Feature implements [core.Feature].
type Feature struct {
	core Daemon

	mu         sync.Mutex
	containers map[namespace.Identity]*container // nil after Run has returned
	workloads  map[string]*container
	failed     map[string]error // by the ID of a workload of the previous run
	// former holds rules.hostServers of closed relays until their namespaces are gone. `podman network reload`
	// replaces a workload and its labels, but not resolv.conf.
	former map[namespace.Ref][]netip.Addr
}

// container is a network namespace with a relay. It may be in several of the overlay's networks.
type container struct {
	ns        namespace.Ref
	relay     *dnsrelay.Relay
	rules     *rules
	workloads map[string]node.Workload // by ID
}

// New returns the feature.
func New() *Feature {
	return &Feature{
		containers: map[namespace.Identity]*container{}, workloads: map[string]*container{},
		failed: map[string]error{}, former: map[namespace.Ref][]netip.Addr{},
	}
}

// Name implements [core.Feature].
func (*Feature) Name() string { return "Podman's DNS" }

// Init connects the feature to the daemon.
func (f *Feature) Init(s Daemon) error {
	f.core = s
	s.Hook(node.Hooks{Gone: f.remove, Problems: f.problems})
	s.Mux().HandleFunc("POST /podman/dns-relay", core.Handle(f.enable, func(string) string { return "the DNS relay" }))
	return nil
}

// enable starts the relay for a workload. The plugin calls it after it has attached the workload.
func (f *Feature) enable(ctx context.Context, id string) (struct{}, error) {
	err := f.core.Update(ctx, id, func(w *node.Workload) error {
		servers, err := f.add(*w, hostServers())
		if err != nil {
			return err
		}
		value, err := json.Marshal(servers)
		w.Labels[label] = string(value)
		return err
	})
	if err != nil {
		f.remove(id)
	}
	return struct{}{}, err
}

// Run implements [core.Feature].
func (f *Feature) Run(ctx context.Context) error {
	for _, w := range f.core.Workloads() {
		f.restore(w)
	}
	for backoff.Sleep(ctx, sweepInterval) == nil {
		f.sweep()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var draining sync.WaitGroup
	for _, c := range f.containers {
		draining.Go(c.relay.Suspend)
	}
	draining.Wait()
	f.containers, f.workloads = nil, nil
	return nil
}

// restore starts the relay for a workload of the previous run, if the workload had a relay.
func (f *Feature) restore(w node.Workload) {
	if w.Labels[label] == "" || w.Unplugged || w.NetNS == "" {
		f.remove(w.ID)
		return
	}
	var servers []netip.Addr
	if json.Unmarshal([]byte(w.Labels[label]), &servers) != nil {
		servers = hostServers()
	}
	_, err := f.add(w, servers)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failed[w.ID] = err
	if err == nil {
		delete(f.failed, w.ID)
	}
}

func (f *Feature) sweep() {
	f.mu.Lock()
	failed, workloads := slices.Collect(maps.Keys(f.failed)), maps.Clone(f.workloads)
	maps.DeleteFunc(f.former, func(ns namespace.Ref, _ []netip.Addr) bool { return ns.Gone() })
	f.mu.Unlock()
	for _, id := range failed {
		w, _ := f.core.Workload(id) // restore forgets an unknown workload
		w.ID = id
		f.restore(w)
	}
	for id, c := range workloads {
		if c.ns.Gone() { // the relay's sockets would keep the namespace and its interfaces alive
			f.removeFrom(c, id)
		}
	}
}

// add starts the relay in the namespace of a workload unless it is running, and returns its rules.hostServers.
// The first relay of a namespace takes those from servers.
func (f *Feature) add(w node.Workload, servers []netip.Addr) ([]netip.Addr, error) {
	if !w.Resolver.IsValid() {
		return nil, errors.New("the DNS server does not listen on port 53 in the container's network")
	}
	ns, err := namespace.Identify(w.NetNS)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.containers == nil {
		return nil, errors.New("the daemon is stopping")
	}
	c := f.containers[ns.Identity]
	if old := f.workloads[w.ID]; old != nil && old != c { // the container has restarted without being detached
		f.leave(old, w.ID)
	}
	if c == nil {
		c = &container{ns: ns, workloads: map[string]node.Workload{}}
		if former, ok := f.former[ns]; ok {
			servers = former
		}
		c.rules = &rules{hostServers: servers, confined: func() (netip.Addr, bool) { return confine.Resolver(f.core, ns.Identity) }}
		c.rules.resolver.Store(&w.Resolver)
		c.relay, err = dnsrelay.Open(dnsrelay.Config{NetNS: ns, Overlay: dnsrelay.OverlayOf(f.core), Respond: c.rules.respond, Files: f.core.Files()})
		if err != nil {
			return nil, err
		}
		f.containers[ns.Identity] = c
	}
	c.workloads[w.ID], f.workloads[w.ID] = w, c
	c.rules.resolver.Store(&w.Resolver)
	return c.rules.hostServers, setFallback(ns, slices.Collect(maps.Values(c.workloads)))
}

func (f *Feature) remove(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.failed, id)
	if c := f.workloads[id]; c != nil {
		f.leave(c, id)
	}
}

// removeFrom is like remove, unless the workload has moved to another namespace.
func (f *Feature) removeFrom(c *container, id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.workloads[id] == c {
		f.leave(c, id)
	}
}

// leave removes a workload from a container, and closes the relay after the last workload. The caller must hold f.mu.
func (f *Feature) leave(c *container, id string) {
	delete(f.workloads, id)
	delete(c.workloads, id)
	for _, remaining := range c.workloads { // the server answers for all of the container's networks at each address
		c.rules.resolver.Store(&remaining.Resolver)
		return
	}
	_ = removeFallback(c.ns) // the namespace may be gone, and the rules have no effect without our interfaces
	c.relay.Close()
	delete(f.containers, c.ns.Identity)
	f.former[c.ns] = c.rules.hostServers
}

func (f *Feature) problems() (list []problem.Problem) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(f.failed)) {
		list = append(list, problems.NoDNSRelay.New(id, "%s cannot resolve names: %v", id, f.failed[id]))
	}
	return list
}
