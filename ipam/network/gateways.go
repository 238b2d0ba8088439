package network

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network/internal/standby"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	// bypassDelay is how long a peer keeps using a suspect gateway although there is another gateway. The
	// standby normally takes over first, and that moves all peers together.
	bypassDelay = standby.RestartGrace + time.Second
	// lastGatewayHold is how long the last gateway stays in use while it is suspect. Its daemon may only be
	// restarting, on a host that returns no echoes.
	lastGatewayHold = 30 * time.Second
)

// gateways keeps this peer's offers, and combines them with the offers of the other peers into the routes.
type gateways struct {
	cluster  *cluster
	store    *store
	catalog  *catalog
	roster   *roster
	own      *announcer
	universe netip.Prefix
	ipam6    *ipam.BlockAllocator // may be nil
	onChange func()               // Config.OnRoutes
	onLost   func(Offer, bool)    // Config.OnLostOffer
	log      *slog.Logger

	routes  atomic.Pointer[[]Route] // never modified
	updated chan struct{}           // signals that the routes have been rebuilt

	mu         sync.Mutex
	offers     []offerRecord // never modified
	routeLog   routeLog
	recovering bool // see beginRecovery
}

// A candidate is a gateway, as this peer sees it.
type candidate struct {
	Gateway
	term uint64
	rank int // as for backends, except that a gateway of rankNotReady is never used
	// offered is true if the gateway itself reports no problem.
	offered bool
}

func compareRanks(a, b candidate) int { return cmp.Compare(a.rank, b.rank) }

// checkOffer also keeps a route from capturing the overlay's own addresses.
func (g *gateways) checkOffer(o Offer) error {
	if err := o.check(); err != nil || o.Prefix.Bits() == 0 {
		return err
	}
	ranges := []netip.Prefix{g.universe}
	if g.ipam6 != nil {
		range6, _ := g.ipam6.Prefixes()
		ranges = append(ranges, range6)
	}
	if i := slices.IndexFunc(ranges, o.Prefix.Overlaps); i >= 0 {
		return fmt.Errorf("it overlaps the overlay's range %s", ranges[i])
	}
	return nil
}

// setOffers replaces this peer's offers, which must be valid. Routes that it offers already keep their terms.
func (g *gateways) setOffers(offers []Offer) {
	g.mu.Lock()
	var records []offerRecord
	for _, o := range offers {
		record := offerRecord{Offer: o}
		if i := slices.IndexFunc(g.offers, func(old offerRecord) bool { return old.key() == o.key() }); i >= 0 {
			record.Term = g.offers[i].Term
		}
		records = append(records, record)
	}
	changed := g.replaceOffers(records)
	g.mu.Unlock()
	if changed {
		g.update()
	}
}

// replaceOffers announces this peer's offers if they have changed, and reports whether they have. The caller holds mu.
func (g *gateways) replaceOffers(records []offerRecord) (changed bool) {
	if slices.Equal(records, g.offers) {
		return false
	}
	g.offers = records
	g.store.update(func(s *state) bool { s.Offers = records; return true })
	g.publish()
	return true
}

// publish brings the route log up to date, and announces it with the offers. The caller holds mu.
func (g *gateways) publish() {
	if !g.recovering {
		g.logChanges(g.routeLog.changesTo(g.offers, time.Now()))
	}
	g.own.publish(func(p *peerRecord) {
		p.Routes = g.offers
		p.RouteLog = g.routeLog
	})
}

// logChanges adds changes to the route log, and has it stored. The caller holds mu.
func (g *gateways) logChanges(changes []routeChange) {
	if len(changes) == 0 {
		return
	}

	g.routeLog = g.routeLog.with(changes)
	g.store.update(func(s *state) bool {
		s.RouteLog = g.routeLog
		return true
	})
	g.store.saveSoon()
}

// claimRoutes raises this peer's term for the routes for which it has become the active gateway, and for
// the routes of a failed peer, unless failed is 0. It returns the active gateways of this peer's other routes.
func (g *gateways) claimRoutes(failed peer.Name) (active map[peer.Name]bool) {
	active = map[peer.Name]bool{}
	g.mu.Lock()
	self, all, records := g.cluster.self(), g.candidates(), slices.Clone(g.offers)
	for i, o := range records {
		list := all[o.key()]
		if !slices.ContainsFunc(list, func(c candidate) bool { return c.Peer == self && c.offered }) {
			continue
		}
		first := list[slices.IndexFunc(list, func(c candidate) bool { return c.offered })].Peer

		// If the peers bypass the failed gateway via another standby, a claim would break their connections again.
		used := slices.MinFunc(list, compareRanks).Peer
		replaces := first == failed && (used == failed || used == self)

		switch {
		case first != self && !replaces:
			active[first] = true
		case list[0].Peer != self || o.Term == 0:
			records[i].Term = list[0].term + 1
			g.log.Info("this host is now the active gateway", "route", o.Prefix)
		}
	}
	changed := g.replaceOffers(records)
	g.mu.Unlock()
	if changed {
		g.update()
		g.store.saveSoon() // so that a crash does not lower the term
	}
	return active
}

// candidates returns the gateways of each route, in the order of their terms. The caller holds mu.
func (g *gateways) candidates() map[routeKey][]candidate {
	all := map[routeKey][]candidate{}
	own := g.own.current() // has g.offers, and the nickname
	for _, p := range append(g.roster.all(), peerState{name: g.cluster.self(), peerRecord: own}) {
		silence := p.silence()
		for _, o := range p.Routes {
			c := candidate{Gateway: Gateway{Peer: p.name, Nickname: p.Nickname, Offer: o.Offer}, term: o.Term, offered: o.Problem == "" && o.Via.IsValid()}
			switch {
			case !c.offered:
				c.rank, c.Problem = rankNotReady, cmp.Or(o.Problem, "no address in the network")
			case silence >= lastGatewayHold || p.state == presence.Gone:
				c.rank, c.Problem = rankNotReady, "unreachable"
			case silence >= bypassDelay:
				c.rank, c.Problem = rankSuspect, "unreachable"
			}
			all[o.key()] = append(all[o.key()], c)
		}
	}
	for _, list := range all {
		slices.SortFunc(list, func(a, b candidate) int { return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(a.Peer, b.Peer)) })
	}
	return all
}

// buildRoutes combines the offers of all peers into the successors of the previous routes. The caller holds mu.
func (g *gateways) buildRoutes(previous []Route) (routes []Route) {
	networks := g.catalog.applied()
	inUse := gatewaysInUse(previous)
	for k, list := range g.candidates() {
		n, exists := networks.withID(k.networkID)
		_, displaced := networks.displaced[k.networkID]
		if k.networkID != "" && (!exists || displaced) {
			continue
		}
		if g.checkOffer(list[0].Offer) != nil {
			continue
		}

		sortCandidates(list, inUse[k])
		route := Route{Prefix: k.prefix, Network: n.Name, NetworkID: n.ID}
		if list[0].rank != rankNotReady {
			route.Via = list[0].Via
		}
		for _, c := range list {
			route.Gateways = append(route.Gateways, c.Gateway)
		}
		routes = append(routes, route)
	}
	slices.SortFunc(routes, compareRoutes)
	return routes
}

// gatewaysInUse returns the gateway that this peer uses for each route.
func gatewaysInUse(routes []Route) map[routeKey]peer.Name {
	used := map[routeKey]peer.Name{}
	for _, route := range routes {
		if route.Via.IsValid() {
			used[routeKey{networkID: route.NetworkID, prefix: route.Prefix}] = route.Gateways[0].Peer
		}
	}
	return used
}

// sortCandidates takes the gateways of a route in the order of their terms, and puts the gateway to use first.
func sortCandidates(list []candidate, inUse peer.Name) {
	active := slices.IndexFunc(list, func(c candidate) bool { return c.offered })
	bypassed := active >= 0 && list[active].rank > slices.MinFunc(list, compareRanks).rank

	// A change breaks masqueraded connections. While this peer bypasses the active gateway, it therefore stays
	// with its substitute, even if a standby with a higher term returns.
	substitute := slices.IndexFunc(list, func(c candidate) bool { return c.Peer == inUse })
	if bypassed && substitute > 0 {
		first := list[substitute]
		copy(list[1:], list[:substitute])
		list[0] = first
	}

	slices.SortStableFunc(list, compareRanks)
}

// holdsGateway reports whether a route still counts on a suspect gateway. Such a route changes as time passes.
func (g *gateways) holdsGateway() bool {
	for _, route := range *g.routes.Load() {
		for i, gateway := range route.Gateways {
			if g.roster.get(gateway.Peer).isSuspect() && (gateway.Problem == "" || i == 0 && route.Via.IsValid()) {
				return true
			}
		}
	}
	return false
}

// update rebuilds the list of routes, and calls Config.OnRoutes if it has changed.
func (g *gateways) update() {
	g.mu.Lock()
	routes := g.buildRoutes(*g.routes.Load())
	changed := !reflect.DeepEqual(routes, *g.routes.Swap(&routes))
	g.mu.Unlock()
	chans.Wake(g.updated)
	if changed && g.onChange != nil {
		g.onChange()
	}
}
