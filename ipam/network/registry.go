package network

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/networkmap"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	mapChannel = networkmap.Channel
	rpcChannel = "overweave-networks-rpc"

	// syncTimeout is how long after the start a Registry waits for another peer's records. There may
	// be no such peer, because Weave Net has no named networks.
	syncTimeout = 3 * time.Second
)

// Config configures a [Registry]. Bus and IPAM are required.
type Config struct {
	// Bus connects the Registry to the other peers.
	Bus gossip.Bus
	// IPAM is the IPv4 allocator. The Registry calls its Exclude, ChangeExclusions, OnFull and Spread
	// methods, so the program must not call them too.
	IPAM *ipam.Allocator
	// IPAM6, if not nil, gives the networks that this peer creates an IPv6 subnet too.
	IPAM6 *ipam.BlockAllocator
	// Store keeps the networks and their removals, this peer's offers, the backends and offers of other
	// peers, and the expiry times of unused virtual addresses; see package mesh/state. It is required, unless
	// IPAM has an [ipam.MemStore] or no store. If it is nil, the networks last only as long as some peer is running.
	//
	// Run saves one record at a time, and repeats a write that has failed. Changes take effect without
	// waiting for the Store.
	Store record.Store
	// InUse returns the name of a member of a network on this peer, or "" if there is no such
	// member. A network with members cannot be removed, and does not yield to a duplicate. If InUse
	// is nil, every allocated address in the network's subnets counts as a member, except for
	// the virtual addresses of services.
	InUse func(Network) string
	// Unenforced is the reason why this peer cannot isolate the named networks from its other
	// containers. Leave it empty if the peer isolates them. The reason appears in the [Status] of
	// every peer.
	Unenforced string
	// OnNetworks, if not nil, is called after the result of [Registry.List] or [Registry.Check] has
	// changed. It is called with locks held, and must not call the Registry. It may run concurrently
	// with the methods of Store.
	OnNetworks func()
	// OnServices, if not nil, is called with the services that are new or have changed, and with the
	// last versions of the services that are gone. Name and Subnet identify a service. The calls are
	// made one at a time, and the first call also lists the stored services. It lists as removed any
	// service that the Registry has shown and lost before Run. OnServices may keep the slices.
	//
	// The methods of the Registry show the change only after OnServices has returned. A virtual
	// address that no service has any more may then be reused, so OnServices must stop the
	// translation of that address before it returns. It must not call [Registry.ServiceAddr].
	OnServices func(changed, removed []Service)
	// OnBackendChanges, if not nil, is called with the peer of each backend that is new or has moved,
	// and with the zero name for each backend that is gone. It is for programs that prefer some peers to
	// others. The call precedes the call of OnServices that lists a new backend. OnBackendChanges must not
	// block or call the Registry.
	OnBackendChanges func(map[netip.Addr]peer.Name)
	// Probe, if not nil, reports whether the direct path to a peer works, and requests frequent
	// probes of that path, as vswitch.Forwarder.KeepBusy does. A standby gateway calls it for the
	// active gateway 40 times a second, so that it can take over before the bus reports the
	// failure. It must not block.
	Probe func(peer.Name) bool
	// OnRoutes, if not nil, is called after the result of [Registry.Routes] has changed. It may be called
	// concurrently, also from within [Registry.SetOffers].
	OnRoutes func()
	// OnLostOffer, if not nil, is called when another peer shows that Store is older than a change of
	// this peer's offers, as after a restore from a backup. The offer has only its prefix, network and
	// options. To repeat the change, call [Registry.SetOffers] before returning. Otherwise the
	// present offers prevail. The calls are made one at a time.
	OnLostOffer func(offer Offer, removed bool)
	// Log receives messages for the operator. Nil discards them.
	Log *slog.Logger
}

// Registry is one peer's replica of the named networks, the services and the routes. It is safe for concurrent use.
//
// Once the bus has failed or stopped, a call that needs another peer fails with an error that wraps
// [gossip.ErrStopped] and the cause.
//
// A peer without an IPv4 allocator has no Registry. For the convenience of such programs, the
// methods List, Containing, Services, ServiceOf, Routes, RoutesIn, ExitRoutes, View and WithServices
// treat a nil Registry as empty.
type Registry struct {
	// Each part has its own lock, and uses only parts that are listed before it. Locks are therefore
	// taken from the bottom of this list to the top.
	cluster    *cluster
	stale      *staleFlag
	store      *store
	own        *announcer
	roster     *roster
	catalog    *catalog
	replicator *replicator
	history    *history
	creator    *creator
	services   *services
	evictor    *evictor
	allocator  *serviceAllocator
	gateways   *gateways
	failover   *failover

	run     lifecycle.Run
	stopper lifecycle.Stopper
	closing sync.Once
}

// New validates c, loads the state and joins the bus. Call it before the allocator is used, and then
// call [Registry.Run].
//
// If the bus is a [presence.Provider], the backends of a suspect peer get no new connections, unless their
// service has no other ready backend, and its routes move to a standby gateway. A host that forwards packets
// without its program keeps its backends and routes, so that a restart disturbs no connection. On other
// buses, a peer becomes suspect only when it leaves the bus, which can take a minute.
func New(c Config) (*Registry, error) {
	if c.Bus == nil || c.IPAM == nil {
		return nil, errors.New("network: Config.Bus and Config.IPAM are required")
	}

	// After a restart of all peers, the addresses would survive without the networks that isolate them.
	if c.Store == nil && c.IPAM.Inspect().Durable() {
		return nil, errors.New("network: Config.Store is required, because the allocator stores its addresses; use package mesh/state")
	}

	stored, archived, err := loadState(c.Store)
	if err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}

	cluster := &cluster{bus: c.Bus, presence: c.tracker(), synced: make(chan struct{})}
	cluster.open, cluster.close = context.WithCancel(context.Background())

	// A running bus may ask about a write before the Registry has been assembled.
	var assembled atomic.Pointer[Registry]
	canWait := func(w gossip.MapWrite) bool {
		r := assembled.Load()
		return r != nil && r.services.table.isRoutine(w)
	}
	cluster.records, err = gossip.NewMap(gossip.MapConfig{Bus: c.Bus, Channel: mapChannel, CanWait: canWait})
	if errors.Is(err, gossip.ErrChannelTaken) {
		return nil, fmt.Errorf("network: %w by another Registry, or by a DNS server without a view; "+
			"close that Registry, or set dnsserver.Config.View to a function that calls Registry.View", err)
	}
	if err != nil {
		return nil, fmt.Errorf("network: %w", err)
	}

	// Every host of a cluster may ask the coordinator for the same network at once.
	if cluster.calls, err = rpc.New(rpc.Config{Bus: c.Bus, Channel: rpcChannel, Timeout: coordinatorTimeout, MaxHandlers: 1024}); err != nil {
		_ = cluster.records.Close() // so that the caller can try again
		return nil, fmt.Errorf("network: %w", err)
	}

	r := assemble(c, cluster, stored, archived)
	assembled.Store(r)
	return r, nil
}

// tracker returns the presence of the peers. The result may be nil, which means that all peers are present.
func (c Config) tracker() *presence.Tracker {
	if p, ok := c.Bus.(presence.Provider); ok {
		return p.Presence()
	}

	// The allocator has found the tracker even if a wrapper hides the method of the bus.
	return c.IPAM.Inspect().Presence()
}

// assemble creates the parts of a Registry from the stored state, and connects them.
func assemble(c Config, cluster *cluster, stored state, archived int) *Registry {
	log := cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	universe := c.IPAM.Inspect().Universe()
	stale := &staleFlag{all: make(chan struct{}, 1), services: make(chan struct{}, 1)}
	renamed := stored.rename(cluster.self())
	newDisk := stored.RouteLog.Disk == ""
	if newDisk {
		stored.RouteLog.Disk = rand.Text()[:8]
	}

	index, table := newServiceIndex(), newServiceTable(nil)
	delete(stored.Peers, cluster.self()) // the state may come from another peer
	replayed := len(stored.replay) > 0
	stored.moveServices(index)

	store := &store{
		records: c.Store, index: index, archived: archived, log: log,
		wake: make(chan struct{}, 1), state: stored, unsaved: renamed || newDisk || replayed, next: newWrite(),
	}
	own := &announcer{
		cluster: cluster, index: index, behind: make(chan struct{}, 1), record: peerRecord{Run: runPrefix + rand.Text()[:8]},
		heldSizes: map[netip.Addr]int{}, oldReaders: map[peer.Name]bool{},
	}
	roster := &roster{
		cluster: cluster, store: store, stale: stale, index: index, own: own, ipam: c.IPAM, peers: map[peer.Name]peerState{},
		changed: make(chan struct{}, 1), outdated: make(chan struct{}, 1), maintenanceDue: make(chan struct{}, 1),
	}
	catalog := &catalog{
		cluster: cluster, store: store, stale: stale, ipam: c.IPAM, ipam6: c.IPAM6, inUse: c.InUse, onChange: c.OnNetworks,
		holds: map[string]hold{}, changed: make(chan struct{}),
	}
	replicator := &replicator{cluster: cluster, store: store, catalog: catalog, changed: newKeySet(), expected: newKeySet()}
	history := &history{cluster: cluster, store: store, catalog: catalog, ipam: c.IPAM.Inspect()}
	creator := &creator{
		cluster: cluster, catalog: catalog, replicator: replicator, roster: roster, ipam: c.IPAM, ipam6: c.IPAM6, log: log,
		creating: make(chan struct{}, 1),
	}
	leases := &leases{cluster: cluster, table: table, granted: map[serviceKey]lease{}}
	unverified := heldBy(unverifiedOwners(c.IPAM), stored.Expiring) // first, because a running allocator may verify them
	services := &services{
		catalog: catalog, roster: roster, own: own, leases: leases, stale: stale, onChange: c.OnServices, onBackends: c.OnBackendChanges,
		updating: make(chan struct{}, 1), changed: make(chan struct{}),
		self: cluster.self(), index: index, table: table, networks: new(networkTable), hosts: map[netip.Addr]peer.Name{},
		unheld: map[serviceKey]bool{}, wanted: map[serviceKey]time.Time{}, retiring: map[serviceKey]bool{},
		vanished: map[serviceKey]Service{},
	}
	evictor := &evictor{cluster: cluster, catalog: catalog, roster: roster, own: own, services: services, ipam: c.IPAM, log: log}
	allocator := &serviceAllocator{
		cluster: cluster, catalog: catalog, services: services, leases: leases,
		ipam: c.IPAM, universe: universe, log: log, ranges: map[netip.Prefix]netip.Prefix{}, unverified: unverified,
	}
	gateways := &gateways{
		cluster: cluster, store: store, catalog: catalog, roster: roster, own: own, universe: universe, ipam6: c.IPAM6,
		onChange: c.OnRoutes, log: log, updated: make(chan struct{}, 1), offers: stored.Offers,
		onLost: c.OnLostOffer, routeLog: stored.RouteLog,
	}
	failover := &failover{cluster: cluster, gateways: gateways, probe: c.Probe, created: time.Now()}

	for name, p := range stored.Peers {
		restored := peerState{name: name, peerRecord: p}
		if stored.Suspects[name] {
			restored.standing = standing{state: presence.Suspect, lost: true}
		}
		roster.peers[name] = restored
		index.setPresence(name, restored.state, false)
	}
	roster.unclaimedChanged.Store(true)
	catalog.apply(newNetworkTable(stored.entries()))
	own.record.Unenforced = c.Unenforced
	index.setPresence(cluster.self(), presence.Present, true)
	services.announce(serviceChange{Held: heldBy(c.IPAM.Owners(), stored.Expiring)})
	gateways.publish()
	gateways.routes.Store(new(gateways.buildRoutes(nil)))

	rpc.Handle(cluster.calls, "create", creator.coordinate)
	rpc.Handle(cluster.calls, "hold", creator.handleHold)
	rpc.Handle(cluster.calls, "release", creator.handleRelease)
	rpc.Handle(cluster.calls, "learn", creator.handleLearn)
	rpc.Handle(cluster.calls, "history", history.handleHistory)
	rpc.Handle(cluster.calls, "routes", gateways.handleRoutes)
	rpc.Handle(cluster.calls, "ping", handlePing)
	rpc.Handle(cluster.calls, "lease", leases.handleLease)
	rpc.Handle(cluster.calls, "evict", evictor.handleEvict)
	rpc.Handle(cluster.calls, "forget", services.handleForget)
	c.IPAM.OnFull(evictor.evict)
	return &Registry{
		cluster: cluster, stale: stale, store: store, own: own, roster: roster, catalog: catalog, replicator: replicator,
		history: history, creator: creator, services: services, evictor: evictor, allocator: allocator,
		gateways: gateways, failover: failover,
	}
}

// Run replicates the networks, services and routes, and handles the requests of other peers. It
// returns nil when ctx is done or the Registry is closed. It may be called only once.
func (r *Registry) Run(ctx context.Context) (err error) {
	if err := r.run.Begin(); err != nil {
		return fmt.Errorf("network: %w", err)
	}

	r.stopper.Run(ctx, func(ctx context.Context) { err = r.runParts(ctx) })
	return err
}

// runParts runs all loops until ctx is done, and then stores the remaining changes.
func (r *Registry) runParts(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	var errs [2]error
	wg.Go(func() { defer cancel(); errs[0] = r.cluster.records.Run(ctx) })
	wg.Go(func() { defer cancel(); errs[1] = r.cluster.calls.Run(ctx) })
	wg.Go(func() { r.replicate(ctx) })
	wg.Go(func() { r.rebuild(ctx) })
	wg.Go(func() { r.failover.run(ctx) })
	wg.Go(func() { r.maintain(ctx) })
	wg.Go(func() { r.allocator.restoreAll(ctx) })
	wg.Go(func() { r.saveRoster(ctx) })
	wg.Go(func() { r.own.serveOldReaders(ctx) })
	wg.Go(func() { r.roster.updateGateways(ctx) })
	wg.Go(func() { r.store.run(ctx) })
	wg.Wait()
	r.store.close()
	return cmp.Or(errs[0], errs[1])
}
