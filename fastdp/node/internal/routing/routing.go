// Package routing is a node's part in subnet routes. It stores the routes for which the host is a gateway, offers
// them while the host can forward, and passes the routes of all gateways on to the firewall and the workloads.
package routing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// checkInterval is the time between checks of the host if the kernel reports no change.
	checkInterval = 5 * time.Second
	// checkPause limits the work on a host whose routes or devices change all the time.
	checkPause = 50 * time.Millisecond
)

// Config configures a Manager. All fields are required.
type Config struct {
	Self         peer.Name
	Bridge       string
	Machine      *machine.Machine
	Store        *store.Store
	Restrictions *Restrictions
	Registry     *network.Registry
	Forwarder    *vswitch.Forwarder
	Pools        overlayip.Pools
	HostAddrs    *hostaddr.Set
	Attachments  *attach.Manager
	Changed      chan struct{} // gets an element when the routes of the cluster or of the host may have changed
	Log          *slog.Logger
}

// record is a stored route of this gateway. The registry stores offers too, but without the further fields.
type record struct {
	network.Offer // only the prefix, the network and the options
	// Best is the best way in which the host has reached the subnet since the route was added.
	Best reach `json:"best,omitempty"`
	// Specific is only read. Release 0.5 stored it instead of Best; see [record.advance].
	Specific bool `json:"specific,omitempty"`
	// Unjoined means that the route was recovered from a peer, and that the host may still need an address for it.
	Unjoined bool `json:"unjoined,omitempty"`
}

// A Manager maintains the routes of a node. It is safe for concurrent use.
type Manager struct {
	cfg       Config
	recovered chan struct{} // wakes joinRecovered

	mu      sync.Mutex // held while the host is checked, but never while the disk is written
	records []record
	offers  []network.Offer // the result of the last check
	links   map[device.NextHop]*linkMonitor
}

// Open loads the stored routes, and offers those that work. Call it before the mesh runs.
func Open(c Config) (*Manager, error) {
	m := &Manager{cfg: c, recovered: make(chan struct{}, 1)}
	if _, err := c.Store.Lookup(store.KeyRoutes, &m.records); err != nil {
		return nil, fmt.Errorf("read the routes in the state file: %w", err)
	}
	m.checkAndLog()
	return m, nil
}

// Add makes the host a gateway, or changes the options of a route. It returns the offer as it is announced.
func (m *Manager) Add(ctx context.Context, o network.Offer) (network.Offer, error) {
	if err := m.CheckAdd(o); err != nil {
		return o, err
	}
	if err := m.join(ctx, o); err != nil {
		return o, err
	}
	undo := m.undoer(o)
	o, err := m.add(o)
	if err != nil {
		return o, err
	}
	if err := m.cfg.Store.Flush(); err != nil {
		return o, errors.Join(err, undo())
	}
	return o, nil
}

// CheckAdd returns the error with which Add would refuse a route after the planned routes. It changes nothing.
func (m *Manager) CheckAdd(o network.Offer, planned ...network.Offer) error {
	// Without its filter, a gateway would forward more than its routes permit.
	if err := m.cfg.Machine.NoNFTables; err != nil {
		return fmt.Errorf("%w: a gateway needs nftables: %w", machine.ErrUnsupported, err)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.checkRoom(o, planned...); err != nil {
		return err
	}
	if !m.cfg.Pools.Handles(o.Prefix.Addr()) {
		return overlayip.Disabled(o.Prefix.Addr(), m.cfg.Pools.Terms)
	}
	return nil
}

// checkRoom returns an error unless the registry accepts a route beside the present and the planned
// routes. The caller holds mu.
func (m *Manager) checkRoom(o network.Offer, planned ...network.Offer) error {
	others := slices.DeleteFunc(slices.Concat(m.offers, planned), func(old network.Offer) bool { return sameRoute(old, o) })
	return m.cfg.Registry.CheckOffers(append(others, o))
}

// undoer returns a function that restores the present record of a route, or its absence.
func (m *Manager) undoer(o network.Offer) func() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := slices.DeleteFunc(slices.Clone(m.records), func(r record) bool { return !sameRoute(r.Offer, o) })
	return func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.replace(append(m.without(o), old...))
	}
}

func (m *Manager) add(o network.Offer) (network.Offer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	records := append(m.without(o), record{Offer: o})
	if err := m.checkRoom(o); err != nil {
		return o, err
	}
	if err := m.replace(records); err != nil {
		return o, err
	}
	if i := slices.IndexFunc(m.offers, func(other network.Offer) bool { return sameRoute(o, other) }); i >= 0 {
		return m.offers[i], nil
	}
	return o, network.ErrNotFound // the network was removed in the meantime
}

// join gives the host an address in the network of an offer.
func (m *Manager) join(ctx context.Context, o network.Offer) error {
	if err := m.cfg.Registry.WaitSync(ctx); err != nil {
		return err
	}
	if addr, _ := m.address(o); addr.IsValid() {
		return nil
	}
	if o.NetworkID != "" {
		_, err := m.cfg.Attachments.Join(ctx, o.NetworkID)
		return err
	}
	addrs, err := m.cfg.Pools.Allocate(ctx, overlayip.HostID, netip.Prefix{})
	for _, addr := range addrs {
		if addr.Addr().Is4() == o.Prefix.Addr().Is4() {
			err = errors.Join(err, m.cfg.HostAddrs.Add(addr, true))
		}
	}
	return err
}

// Remove withdraws a route, and reports whether the host was a gateway for it. The route ends even if the change
// cannot be stored yet.
func (m *Manager) Remove(o network.Offer) (found bool, err error) {
	m.mu.Lock()
	records := m.without(o)
	found = len(records) < len(m.records)
	if found {
		err = m.replace(records)
	}
	m.mu.Unlock()
	return found, errors.Join(err, m.cfg.Store.Flush())
}

// RemoveAll withdraws all routes.
func (m *Manager) RemoveAll() error {
	m.mu.Lock()
	err := m.replace(nil)
	m.mu.Unlock()
	return errors.Join(err, m.cfg.Store.Flush())
}

func sameRoute(a, b network.Offer) bool { return a.Prefix == b.Prefix && a.NetworkID == b.NetworkID }

func (m *Manager) without(o network.Offer) []record {
	return slices.DeleteFunc(slices.Clone(m.records), func(r record) bool { return sameRoute(r.Offer, o) })
}

// replace puts records into effect. The caller holds mu.
func (m *Manager) replace(records []record) error {
	m.closeSubnets() // before a route is forgotten
	m.setRecords(records)
	defer m.apply()
	return m.check()
}

// setRecords replaces the records, and has them stored. The caller holds mu.
func (m *Manager) setRecords(records []record) {
	// The end of a route opens nothing, whatever its cause. The host keeps the address that the route has given
	// it, and a setting such as NoMasquerade would otherwise make it a router.
	for _, old := range m.records {
		if !slices.ContainsFunc(records, func(r record) bool { return sameRoute(r.Offer, old.Offer) }) {
			m.cfg.Restrictions.keepClosed(old.NetworkID)
		}
	}

	if !slices.Equal(records, m.records) {
		m.records = records
		m.cfg.Store.SetLater(store.KeyRoutes, records)
	}
}

// Run follows the routes of the cluster and of the host until ctx is canceled.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.joinRecovered(ctx) })

	var routes []network.Route
	for watching := false; ; {
		before, interval := routes, checkInterval
		routes = m.cfg.Registry.Routes()
		active := len(routes) > 0 || m.hasRecords()
		if active || len(before) > 0 {
			m.logChanges(before, routes)
			m.checkAndLog()
			interval = m.nextCheck()
			m.apply()
		}
		var tick <-chan time.Time
		if active {
			tick = time.After(interval)
		}
		if len(routes) > 0 && !watching { // a cluster without routes does not pay for notifications
			watching = true
			wg.Go(func() { m.watch(ctx) })
			wg.Go(func() { m.watchNeighbours(ctx) })
		}
		select {
		case <-m.cfg.Changed:
		case <-tick:
		case <-ctx.Done():
			return nil
		}
	}
}

func (m *Manager) logChanges(before, after []network.Route) {
	for _, route := range after {
		same := func(old network.Route) bool {
			return old.Prefix == route.Prefix && old.NetworkID == route.NetworkID && old.Via == route.Via
		}
		switch {
		case slices.ContainsFunc(before, same):
		case route.Via.IsValid():
			m.cfg.Log.Info("gateway selected", "route", route.String(), "peer", route.Gateways[0].Peer)
		default:
			m.cfg.Log.Warn("route has no working gateway", "route", route.String())
		}
	}
}

func (m *Manager) watch(ctx context.Context) {
	err := m.cfg.Machine.WatchHostRouting(ctx, func() {
		_ = backoff.Sleep(ctx, checkPause) // the kernel reports a lost carrier before it has flagged the routes
		chans.Wake(m.cfg.Changed)
	})
	if err != nil {
		m.cfg.Log.Warn("route notifications unavailable, polling", "err", err, "interval", checkInterval)
	}
}

// apply updates the host's firewall and the workloads. Both report their errors in the host's status.
func (m *Manager) apply() {
	_ = m.cfg.HostAddrs.Refresh()
	m.cfg.Attachments.Clients.RefreshRoutes()
}

func (m *Manager) checkAndLog() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		m.cfg.Log.Warn("routes not updated", "err", err)
	}
}

// isRemoved reports whether a user has removed a network, and with it the network's routes.
func (m *Manager) isRemoved(id string) bool {
	return errors.Is(m.cfg.Registry.Check(id), network.ErrRemoved)
}

// Problems returns a problem for each stored route that the cluster cannot use at all. m may be nil.
func (m *Manager) Problems() (list []problem.Problem) {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, r := range m.records {
		err := m.cfg.Registry.CheckOffers([]network.Offer{r.Offer})
		if err == nil && r.NetworkID != "" {
			err = m.cfg.Registry.Check(r.NetworkID)
		}
		if err != nil && !errors.Is(err, network.ErrRemoved) {
			route := network.Route{Prefix: r.Prefix, Network: r.NetworkID}
			list = append(list, problem.RouteDown.New(r.Prefix.String(), "route %s is kept, but not in use: %v", route, err))
		}
	}
	return list
}

func (m *Manager) hasRecords() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.records) > 0
}

// network returns the named network with an ID, unless its members are cut off.
// The default network has an empty ID, and is zero.
func (m *Manager) network(id string) (n network.Network, exists bool) {
	if id == "" {
		return n, true
	}

	for _, n := range m.cfg.Registry.List() {
		if n.ID == id {
			return n, m.cfg.Registry.Check(id) == nil
		}
	}
	return n, false
}

// address returns the host's address for an offer, or zero, and the interface with that address. It prefers the
// address that serves the largest subnet.
func (m *Manager) address(o network.Offer) (best netip.Prefix, iface string) {
	var addrs []netip.Prefix
	if o.NetworkID == "" {
		addrs, _ = m.cfg.HostAddrs.Actual()
		iface = m.cfg.Bridge
	} else if own, _ := m.cfg.Attachments.Get(overlayip.HostNetworkPrefix + o.NetworkID); m.cfg.Machine.Present(own) {
		addrs, iface = own.Addresses, own.Interface
	}
	for _, addr := range addrs {
		if addr.Addr().Is4() == o.Prefix.Addr().Is4() && (!best.IsValid() || addr.Bits() < best.Bits()) {
			best = addr
		}
	}
	return best, iface
}
