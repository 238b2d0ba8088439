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
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// checkInterval is the time between checks of the host if the kernel reports no change.
	checkInterval = 5 * time.Second
	// checkPause limits the work on a host whose routes or devices change all the time.
	checkPause = 50 * time.Millisecond
)

// Config configures a Manager. All fields are required.
type Config struct {
	Self        peer.Name
	Machine     *machine.Machine
	Store       *store.Store
	Registry    *network.Registry
	Forwarder   *overlay.Forwarder
	Pools       overlayip.Pools
	HostAddrs   *hostaddr.Set
	Attachments *attach.Manager
	Changed     chan struct{} // gets an element when the routes of the cluster or of the host may have changed
	Log         *slog.Logger
}

// record is a stored route of this gateway. The registry stores offers too, but an earlier release drops those.
type record struct {
	network.Offer // without Via and Problem
	// Specific is true once the host has had a route to the subnet other than a default route. From then on the
	// default route does not count, because it is what remains when the host has lost the subnet.
	Specific bool `json:"specific,omitempty"`
}

// A Manager maintains the routes of a node. It is safe for concurrent use.
type Manager struct {
	cfg     Config
	gateway atomic.Bool // records is not empty

	mu      sync.Mutex // held while the host is checked
	records []record
	offers  []network.Offer // the result of the last check
}

// Open loads the stored routes, and offers those that work. Call it before the mesh runs.
func Open(c Config) (*Manager, error) {
	m := &Manager{cfg: c}
	if _, err := c.Store.Lookup(store.KeyRoutes, &m.records); err != nil {
		return nil, fmt.Errorf("read the routes in the state file: %w", err)
	}
	m.gateway.Store(len(m.records) > 0)
	m.checkAndLog()
	return m, nil
}

// Add makes the host a gateway, or changes the options of a route. It returns the offer as it is announced.
func (m *Manager) Add(ctx context.Context, o network.Offer) (network.Offer, error) {
	if err := m.cfg.Registry.CheckOffers([]network.Offer{o}); err != nil {
		return o, err
	}
	if err := m.join(ctx, o); err != nil {
		return o, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	records := append(m.without(o), record{Offer: o})
	var offers []network.Offer
	for _, r := range records {
		offers = append(offers, r.Offer)
	}
	if err := m.cfg.Registry.CheckOffers(offers); err != nil {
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
	if !m.cfg.Pools.Handles(o.Prefix.Addr()) {
		return overlayip.Disabled(o.Prefix.Addr(), m.cfg.Pools.Terms)
	}
	if err := m.cfg.Registry.WaitSync(ctx); err != nil || m.address(o).IsValid() {
		return err
	}
	if o.NetworkID != "" {
		_, err := m.cfg.Attachments.Networks.Expose(ctx, o.NetworkID)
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

// Remove withdraws a route, and reports whether the host was a gateway for it.
func (m *Manager) Remove(o network.Offer) (found bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	records := m.without(o)
	if len(records) == len(m.records) {
		return false, nil
	}
	return true, m.replace(records)
}

// IsGateway reports whether the host has any routes to offer. It does not block.
func (m *Manager) IsGateway() bool { return m.gateway.Load() }

// RemoveAll withdraws all routes.
func (m *Manager) RemoveAll() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.replace(nil)
}

func sameRoute(a, b network.Offer) bool { return a.Prefix == b.Prefix && a.NetworkID == b.NetworkID }

func (m *Manager) without(o network.Offer) []record {
	return slices.DeleteFunc(slices.Clone(m.records), func(r record) bool { return sameRoute(r.Offer, o) })
}

// replace stores records and puts them into effect. The caller holds mu.
func (m *Manager) replace(records []record) error {
	if err := m.save(records); err != nil {
		return err
	}
	defer m.apply()
	return m.check()
}

func (m *Manager) save(records []record) error {
	if slices.Equal(records, m.records) {
		return nil
	}
	if err := m.cfg.Store.Set(store.KeyRoutes, records); err != nil {
		return err
	}
	m.records = records
	m.gateway.Store(len(records) > 0)
	return nil
}

// Run follows the routes of the cluster and of the host until ctx is canceled.
func (m *Manager) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	var routes []network.Route
	for watching := false; ; {
		before := routes
		if routes = m.cfg.Registry.Routes(); len(before)+len(routes) > 0 {
			m.logChanges(before, routes)
			m.checkAndLog()
			m.apply()
		}
		var tick <-chan time.Time
		if len(routes) > 0 {
			tick = time.After(checkInterval)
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
	m.cfg.Attachments.Services.RefreshRoutes()
}

func (m *Manager) checkAndLog() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.check(); err != nil {
		m.cfg.Log.Warn("routes not updated", "err", err)
	}
}

// check finds out which routes the host can serve, and announces the result. The caller holds mu.
func (m *Manager) check() (err error) {
	var host device.HostRouting
	if len(m.records) > 0 {
		if host, err = m.cfg.Attachments.Networks.HostRouting(); err != nil {
			return err
		}
	}
	var records []record
	var offers []network.Offer
	for _, r := range m.records {
		if _, exists := m.network(r.NetworkID); !exists {
			continue
		}
		if err := m.cfg.Registry.CheckOffers([]network.Offer{r.Offer}); err != nil { // the overlay's range has changed
			m.cfg.Log.Warn("route removed", "err", err)
			continue
		}
		o := r.Offer
		reaches, specific := host.Reaches(o.Prefix)
		r.Specific = r.Specific || specific
		switch o.Via = m.address(o); {
		case !o.Via.IsValid():
			o.Problem = "no address in the network"
		case o.Prefix.Addr().Is4() && !host.Forwarding:
			o.Problem = "IP forwarding is off (net.ipv4.ip_forward=0)"
		case o.Prefix.Addr().Is6() && !host.Forwarding6:
			o.Problem = "IP forwarding is off (net.ipv6.conf.all.forwarding=0)"
		case !reaches || r.Specific && !specific:
			o.Problem = "no route to the subnet"
		}
		if o.Problem != "" && !slices.Contains(m.offers, o) {
			m.cfg.Log.Warn("this host cannot serve a route", "route", o.Prefix, "reason", o.Problem)
		}
		records, offers = append(records, r), append(offers, o)
	}
	m.offers = offers
	return errors.Join(m.cfg.Registry.SetOffers(offers), m.save(records))
}

// network returns the named network with an ID. The default network has an empty ID, and is zero.
func (m *Manager) network(id string) (n network.Network, exists bool) {
	for _, n := range m.cfg.Registry.List() {
		if n.ID == id {
			return n, true
		}
	}
	return n, id == ""
}

// address returns the host's address for an offer, or zero. It prefers the address that serves the largest subnet.
func (m *Manager) address(o network.Offer) (best netip.Prefix) {
	var addrs []netip.Prefix
	if o.NetworkID == "" {
		addrs, _ = m.cfg.HostAddrs.Actual()
	} else if own, _ := m.cfg.Attachments.Get(overlayip.HostNetworkPrefix + o.NetworkID); m.cfg.Machine.Present(own) {
		addrs = own.Addresses
	}
	for _, addr := range addrs {
		if addr.Addr().Is4() == o.Prefix.Addr().Is4() && (!best.IsValid() || addr.Bits() < best.Bits()) {
			best = addr
		}
	}
	return best
}
