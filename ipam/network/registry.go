package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	mapChannel = "overweave-networks"
	rpcChannel = "overweave-networks-rpc"

	// syncTimeout is how long after the start a Registry waits for another peer's records. There may
	// be no such peer, because earlier releases do not have networks.
	syncTimeout = 3 * time.Second
)

// Config configures a [Registry]. Bus and IPAM are required.
type Config struct {
	// Bus carries the records. It must not be running yet.
	Bus gossip.Bus
	// IPAM is the IPv4 allocator. The Registry calls its Exclude, OnFull and Spread methods.
	IPAM *ipam.Allocator
	// IPAM6, if not nil, gives the networks that this peer creates an IPv6 subnet too.
	IPAM6 *ipam.BlockAllocator
	// State is the data that a previous run passed to SaveState, or nil.
	State []byte
	// SaveState durably stores the networks, their removals, the backends of other peers, and when the addresses
	// of ended services expire. If it is nil, the records last only as long as another peer has them, and a restart
	// renews the addresses. It is called with locks held, and must not call the Registry.
	SaveState func([]byte) error
	// Archive has the data of all calls of SaveArchive in previous runs, in any order.
	Archive [][]byte
	// SaveArchive durably stores old removals of networks, in addition to the data of all earlier calls. It is called
	// like SaveState. If it is nil, the removals stay in the state, which then grows by 20 bytes with each removal.
	SaveArchive func([]byte) error
	// InUse returns the name of a local member of a network, or "" if it has no such member. A network with
	// members cannot be removed. By default, every allocated address in its subnets counts as a member.
	InUse func(Network) string
	// Unenforced says why this peer does not keep its containers out of the networks. Leave it empty if
	// the peer does. It appears in the [Status] of every peer.
	Unenforced string
	// Suspect reports whether a member of the mesh appears to be unreachable. Its backends then get no new
	// connections, unless their service has no other ready backend. It must not block or call the Registry.
	// If it is nil, only peers that have left the mesh are suspect.
	Suspect func(peer.Name) bool
	// OnNetworks, if not nil, is called after the result of [Registry.List] has changed. It is called like SaveState.
	OnNetworks func()
	// OnServices, if not nil, is called with all services whenever they change, one call at a time. The
	// methods of the Registry show the change when it has returned. An address that has left the list may be
	// reused from then on, so the clients must have stopped translating it. It must not call [Registry.ServiceAddr].
	OnServices func([]Service)
	// Probe, if not nil, has the direct path to a peer probed quickly, and reports whether that path works, as
	// overlay.Forwarder.KeepBusy does. A standby gateway calls it for the active gateway 40 times a second, and can
	// then take over before that gateway is suspect. It must not block.
	Probe func(peer.Name) bool
	// OnRoutes, if not nil, is called after the result of [Registry.Routes] has changed. It may be called
	// concurrently, also from within [Registry.SetOffers].
	OnRoutes func()
	// Log receives messages for the operator. Nil discards them.
	Log *slog.Logger
}

// Registry is one peer's replica of the named networks, the services and the routes. It is safe for concurrent use.
//
// A peer without IPv4 has no Registry. The methods that return no error and only read, except for Status,
// therefore treat a nil Registry as empty.
type Registry struct {
	cfg      Config
	universe netip.Prefix // of Config.IPAM
	created  time.Time
	records  *gossip.Map
	calls    *rpc.Service
	synced   chan struct{} // closed after the first synchronization, or syncTimeout
	list     atomic.Pointer[networkTable]
	creating chan struct{} // has an element while this peer coordinates a creation

	services     atomic.Pointer[serviceTable]
	updating     chan struct{} // has an element while services is rebuilt; taken before mu
	peersChanged chan struct{} // wakes followBackends
	maintain     chan struct{} // wakes maintainServices

	routes        atomic.Pointer[[]Route] // never modified
	offersChanged chan struct{}           // wakes followGateways

	mu         sync.Mutex
	own        peerRecord         // its slices are never modified
	ownSize    int                // the length of its encoding
	backends   []Backend          // the last argument of SetBackends
	stale      bool               // services must be rebuilt
	announcing map[peer.Name]bool // the peers in state.Peers whose record is still in the map
	reserved   []netip.Prefix     // the virtual addresses
	state      state
	unsaved    bool            // state has changes that SaveState has not stored
	holds      map[string]hold // by network ID
	changed    chan struct{}   // closed and replaced when the networks, holds or services change

	serviceRanges map[netip.Prefix]netip.Prefix // by subnet; see SetServiceRange
	suspectSince  map[peer.Name]time.Time       // when each peer in state.Suspects became suspect
	wanted        map[serviceKey]time.Time      // the last call of ServiceAddr for each service that still lacks its backend
	retiring      map[serviceKey]bool           // the services whose address this peer is about to free
	leases        map[serviceKey]lease          // granted by this peer
}

// New validates c, loads the state and joins the bus. Call it before the allocator is used, and then
// call [Registry.Run].
func New(c Config) (*Registry, error) {
	if c.Bus == nil || c.IPAM == nil {
		return nil, errors.New("network: Config.Bus and Config.IPAM are required")
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	r := &Registry{
		cfg: c, synced: make(chan struct{}), creating: make(chan struct{}, 1), holds: map[string]hold{}, changed: make(chan struct{}),
		peersChanged: make(chan struct{}, 1), announcing: map[peer.Name]bool{}, own: peerRecord{Unenforced: c.Unenforced},
		serviceRanges: map[netip.Prefix]netip.Prefix{}, suspectSince: map[peer.Name]time.Time{},
		offersChanged: make(chan struct{}, 1), maintain: make(chan struct{}, 1), updating: make(chan struct{}, 1), created: time.Now(),
		wanted: map[serviceKey]time.Time{}, retiring: map[serviceKey]bool{}, leases: map[serviceKey]lease{},
	}
	r.universe, _ = netip.ParsePrefix(c.IPAM.Status().Range) // the allocator has formatted it
	var err error
	if r.state, err = decodeState(c.State); err != nil {
		return nil, fmt.Errorf("network: invalid Config.State: %w", err)
	}
	if err := r.state.restoreArchive(c.Archive); err != nil {
		return nil, fmt.Errorf("network: invalid Config.Archive: %w", err)
	}
	if r.records, err = gossip.NewMap(gossip.MapConfig{Bus: c.Bus, Channel: mapChannel}); err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}
	// Every host of a cluster may ask the coordinator for the same network at once.
	if r.calls, err = rpc.New(rpc.Config{Bus: c.Bus, Channel: rpcChannel, Timeout: coordinatorTimeout, MaxHandlers: 1024}); err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}
	rpc.Handle(r.calls, "create", r.coordinate)
	rpc.Handle(r.calls, "hold", r.handleHold)
	rpc.Handle(r.calls, "release", r.handleRelease)
	rpc.Handle(r.calls, "ping", handlePing)
	rpc.Handle(r.calls, "lease", r.handleLease)
	rpc.Handle(r.calls, "evict", r.handleEvict)
	rpc.Handle(r.calls, "forget", r.handleForget)
	r.own.Routes, r.own.Held = r.state.Offers, heldBy(c.IPAM, r.state.Expiring)
	r.apply()
	r.announce()
	r.routes.Store(new(r.buildRoutes()))
	c.IPAM.OnFull(r.evict)
	return r, nil
}

// Run replicates the networks and answers other peers until ctx is done, and then returns nil. It may
// be called only once.
func (r *Registry) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	var errs [2]error
	wg.Go(func() { defer cancel(); errs[0] = r.records.Run(ctx) })
	wg.Go(func() { defer cancel(); errs[1] = r.calls.Run(ctx) })
	wg.Go(func() { r.replicate(ctx) })
	wg.Go(func() { r.followBackends(ctx) })
	wg.Go(func() { r.followGateways(ctx) })
	wg.Go(func() { r.maintainServices(ctx) })
	wg.Wait()
	return cmp.Or(errs[0], errs[1])
}

// WaitSync blocks until the Registry has fetched the networks from another peer. It gives up on that
// three seconds after Run has started, and fails only if ctx is done.
func (r *Registry) WaitSync(ctx context.Context) error {
	select {
	case <-r.synced:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// List returns the networks, sorted by name and ID.
func (r *Registry) List() []Network { return slices.Clone(r.networks()) }

func (r *Registry) networks() []Network {
	if r == nil {
		return nil
	}
	return r.list.Load().list
}

// Containing returns the network with an address in its subnets. It does not block.
func (r *Registry) Containing(addr netip.Addr) (Network, bool) {
	if r == nil {
		return Network{}, false
	}
	return r.list.Load().containing(addr)
}

// Lookup returns the network with a name or an ID, if it may get new members. The error wraps
// [ErrNotFound] or [ErrConflict]. Lookup waits while the network is being created or removed, and for
// [Registry.WaitSync].
//
// To rule out a concurrent removal, look the network up again once [Config.InUse] sees the new member.
func (r *Registry) Lookup(ctx context.Context, name string) (Network, error) {
	name = normalize(name)
	if err := r.WaitSync(ctx); err != nil {
		return Network{}, fmt.Errorf("network %s: %w", name, err)
	}
	for {
		r.mu.Lock()
		pending, changed := false, r.changed
		for _, h := range r.holds {
			pending = pending || h.Network.Name == name || h.Network.ID == name
		}
		r.mu.Unlock()
		if !pending {
			return r.list.Load().usable(name)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return Network{}, fmt.Errorf("network %s is being created or removed: %w", name, ctx.Err())
		}
	}
}

// Status is a snapshot of a [Registry].
type Status struct {
	Networks   []Network        `json:"networks"`             // sorted by name and ID
	Conflicts  [][2]Network     `json:"conflicts,omitempty"`  // pairs that share a name or addresses
	Unenforced []UnenforcedPeer `json:"unenforced,omitempty"` // empty while there are no networks
}

// UnenforcedPeer is a member of the mesh whose containers can receive and forge the frames of named
// networks.
type UnenforcedPeer struct {
	Name     string `json:"name"`
	Nickname string `json:"nickname"`
	Reason   string `json:"reason"`
}

// Status returns the networks and their problems.
func (r *Registry) Status() Status {
	table := r.list.Load()
	st := Status{Networks: slices.Clone(table.list)}
	if len(st.Networks) == 0 {
		return st
	}
	for i, n := range table.clashing {
		for _, other := range table.clashing[i+1:] {
			if n.clashes(other) {
				st.Conflicts = append(st.Conflicts, [2]Network{n, other})
			}
		}
	}
	for _, m := range r.cfg.Bus.Members() {
		var p struct{ Unenforced string } // the part of a peerRecord that is needed
		if value, known := r.records.Get(peerKey + m.Name.String()); !known || json.Unmarshal(value, &p) != nil {
			p.Unenforced = "an earlier release, Weave Net, or no IPv4 address range"
		}
		if p.Unenforced != "" {
			st.Unenforced = append(st.Unenforced, UnenforcedPeer{m.Name.String(), m.Nickname, p.Unenforced})
		}
	}
	return st
}
