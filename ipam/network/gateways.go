package network

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// bypassDelay is how long a peer keeps using a suspect gateway although there is another gateway. The
	// standby normally takes over first, and that moves all peers together.
	bypassDelay = restartGrace + time.Second
	// lastGatewayHold is how long the last gateway stays in use while it is suspect. Its daemon may only be
	// restarting, while its kernel keeps forwarding.
	lastGatewayHold = 30 * time.Second
)

// offerRecord is an offer in a peer's record.
type offerRecord struct {
	Offer
	// Term orders the gateways of a route. A gateway that becomes active raises its term above all other
	// terms, so a gateway that returns or is added later does not preempt it.
	Term uint64 `json:"term,omitempty"`
}

// validOffers returns the valid offers in a record from another peer or from the store.
func validOffers(records []offerRecord) (valid []offerRecord) {
	for _, o := range records {
		if o.check() == nil && len(valid) < maxOffers {
			valid = append(valid, o)
		}
	}
	return valid
}

// routeKey identifies a Route.
type routeKey struct {
	networkID string
	prefix    netip.Prefix
}

func (o Offer) key() routeKey { return routeKey{o.NetworkID, o.Prefix} }

// A candidate is a gateway, as this peer sees it.
type candidate struct {
	Gateway
	term uint64
	rank int // as for backends, except that a gateway of rankNotReady is never used
	// offered is true if the gateway itself reports no problem.
	offered bool
}

// ownOffer returns the index of a route in this peer's record, or -1. The caller holds mu.
func (r *Registry) ownOffer(k routeKey) int {
	return slices.IndexFunc(r.own.Routes, func(o offerRecord) bool { return o.key() == k })
}

// setOwnRoutes changes and announces this peer's offers. The caller holds mu.
func (r *Registry) setOwnRoutes(records []offerRecord) {
	r.own.Routes, r.state.Offers, r.unsaved = records, records, true
	r.announce()
}

// announceGateway publishes the lasting copy of this peer's offers. Writes fail only when Run has returned. The
// caller holds mu.
func (r *Registry) announceGateway() {
	key := gatewayKey + r.cfg.Bus.Self().Name.String()
	value, _ := json.Marshal(peerRecord{Routes: r.own.Routes, Nickname: r.own.Nickname}) // plain values
	switch old, exists := r.records.Get(key); {
	case len(r.own.Routes) > 0 && !bytes.Equal(old, value):
		_ = r.records.Set(key, value)
	case len(r.own.Routes) == 0 && exists:
		_ = r.records.Delete(key)
	}
}

// noteGateway learns the routes of a gateway that had left before this peer joined. Their packets would
// otherwise follow a broader route.
func (r *Registry) noteGateway(e gossip.MapEvent) {
	name, err := peer.Parse(strings.TrimPrefix(e.Key, gatewayKey))
	r.mu.Lock()
	defer r.mu.Unlock()
	if name == r.cfg.Bus.Self().Name && len(r.own.Routes) == 0 {
		r.announceGateway() // the record is from a previous run
	}
	var p peerRecord
	_, known := r.state.Peers[name]
	if err != nil || known || r.hasRecord(name) || e.Deleted || json.Unmarshal(e.Value, &p) != nil {
		return
	}
	r.state.Peers[name], r.unsaved = peerRecord{Routes: validOffers(p.Routes), Nickname: p.Nickname}, true
	r.invalidate()
}

// candidates returns the gateways of each route, in the order of their terms. The caller holds mu.
func (r *Registry) candidates() map[routeKey][]candidate {
	all := map[routeKey][]candidate{}
	add := func(name peer.Name, p peerRecord) {
		var silence time.Duration
		if r.state.Suspects[name] {
			silence = time.Since(r.suspectSince[name]) // very long if the suspicion dates from a previous run
		}
		for _, o := range p.Routes {
			c := candidate{Gateway: Gateway{Peer: name, Nickname: p.Nickname, Offer: o.Offer}, term: o.Term, offered: o.Problem == "" && o.Via.IsValid()}
			switch {
			case !c.offered:
				c.rank, c.Problem = rankNotReady, cmp.Or(o.Problem, "no address in the network")
			case silence >= lastGatewayHold:
				c.rank, c.Problem = rankNotReady, "unreachable"
			case silence >= bypassDelay:
				c.rank, c.Problem = rankSuspect, "unreachable"
			}
			all[o.key()] = append(all[o.key()], c)
		}
	}
	add(r.cfg.Bus.Self().Name, r.own)
	for name, p := range r.state.Peers {
		add(name, p)
	}
	for _, list := range all {
		slices.SortFunc(list, func(a, b candidate) int { return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(a.Peer, b.Peer)) })
	}
	return all
}

// buildRoutes combines the offers of all peers. The caller holds mu.
func (r *Registry) buildRoutes() (routes []Route) {
	for k, list := range r.candidates() {
		n, exists := r.state.Networks[k.networkID]
		if k.networkID != "" && !exists || r.checkOffer(list[0].Offer) != nil {
			continue
		}
		slices.SortStableFunc(list, func(a, b candidate) int { return cmp.Compare(a.rank, b.rank) })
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

// holdsGateway reports whether a route still counts on a suspect gateway. Such a route changes as time passes.
func (r *Registry) holdsGateway() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.state.Suspects) == 0 {
		return false
	}
	for _, route := range *r.routes.Load() {
		for i, g := range route.Gateways {
			if r.state.Suspects[g.Peer] && (g.Problem == "" || i == 0 && route.Via.IsValid()) {
				return true
			}
		}
	}
	return false
}

// updateRoutes rebuilds the list of routes, and calls Config.OnRoutes if it has changed.
func (r *Registry) updateRoutes() {
	r.mu.Lock()
	routes := r.buildRoutes()
	changed := !reflect.DeepEqual(routes, *r.routes.Swap(&routes))
	r.mu.Unlock()
	chans.Wake(r.offersChanged)
	if changed && r.cfg.OnRoutes != nil {
		r.cfg.OnRoutes()
	}
}
