package simulation

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// gateways records which gateway each host uses for the route. It is safe for concurrent use.
type gateways struct {
	watching sync.Mutex // serializes the calls of watchGateways

	mu        sync.Mutex
	choices   []choice                 // in the order of their times
	judged    int                      // the number of choices that have been checked
	sightings map[[2]*host][]time.Time // when a standby saw a gateway at work
	usurped   map[*host]time.Time      // when a standby last replaced a gateway that it could see at work

	standbys []*host // at the beginning of the round; belongs to the goroutine that plays the rounds
}

// A choice is a change of the gateway that a host uses.
type choice struct {
	at             time.Time
	host           *host
	previous, next *host // nil if the route has no gateway
	follows        bool  // next already considered itself the active gateway
	bypasses       bool  // the host lists previous as unreachable
	usurps         bool  // the host has claimed the route while its path to the daemon of previous worked
}

// watchGateways records the changes since its last call.
func (s *simulation) watchGateways() {
	s.gateways.watching.Lock()
	defer s.gateways.watching.Unlock()

	now := time.Now()
	for _, h := range s.hosts {
		previous := s.gateways.usedBy(h, now)
		next, running := s.currentGateway(h)
		if !running || next == previous {
			continue
		}

		c := choice{at: now, host: h, previous: previous, next: next, bypasses: listsUnreachable(h, previous)}
		if next != nil && next != h {
			own, _ := s.currentGateway(next)
			c.follows = own == next || s.gateways.hasClaimed(next, now.Add(-s.recoveryLimit()-standbyWait))
		}
		s.history.note("%s uses gateway %v", h, next)

		s.gateways.mu.Lock()
		c.usurps = next == h && now.Sub(s.gateways.usurped[h]) <= tick
		s.gateways.choices = append(s.gateways.choices, c)
		s.gateways.mu.Unlock()
	}
}

// currentGateway asks a host's daemon for its gateway, which may be nil.
func (s *simulation) currentGateway(h *host) (gateway *host, running bool) {
	n := h.Node()
	if n == nil {
		return nil, false
	}

	routes := n.Parts().Networks.Routes()
	if len(routes) == 0 || !routes[0].Via.IsValid() {
		return nil, true
	}
	return s.hostNamed(routes[0].Gateways[0].Peer), true
}

// listsUnreachable reports whether a host's daemon considers a gateway, which may be nil, unreachable.
func listsUnreachable(h, gateway *host) bool {
	n := h.Node()
	if n == nil || gateway == nil {
		return false
	}

	for _, route := range n.Parts().Networks.Routes() {
		for _, g := range route.Gateways {
			if g.Peer == gateway.peer && g.Problem == "unreachable" {
				return true
			}
		}
	}
	return false
}

// usedBy returns the gateway that a host used at some time, or nil.
func (g *gateways) usedBy(h *host, at time.Time) *host {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range slices.Backward(g.choices) {
		if c.host == h && !c.at.After(at) {
			return c.next
		}
	}
	return nil
}

// hasClaimed reports whether a host has considered itself the active gateway at any time since the given time.
func (g *gateways) hasClaimed(h *host, since time.Time) bool {
	if g.usedBy(h, since) == h {
		return true
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.ContainsFunc(g.choices, func(c choice) bool { return c.host == h && c.next == h && c.at.After(since) })
}

// Probed implements [simhost.Observer].
func (s *simulation) Probed(standby *simhost.Host, name peer.Name, direct bool) {
	n, gateway := standby.Node(), s.hostNamed(name)
	if !direct || n == nil {
		return
	}
	if _, member := n.Parts().Router.Member(name); !member {
		return
	}
	chans.Wake(gateway.noticed)

	// The path of a session and the membership both outlast a daemon for a moment.
	if gateway.Node() == nil {
		return
	}

	g := &s.gateways
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.sightings == nil {
		g.sightings = map[[2]*host][]time.Time{}
	}
	pair := [2]*host{s.hostNamed(n.Parts().Router.Self().Name), gateway}
	g.sightings[pair] = append(g.sightings[pair], time.Now())
}

// claimMessage is what a daemon logs at the moment at which it claims a route.
const claimMessage = "this host is now the active gateway"

// noteClaim records whether a standby can see the gateway at work that it is replacing. The next tick would be
// too late to tell, because the gateway's daemon may be starting.
func (s *simulation) noteClaim(standby *host) {
	n, gateway := standby.Node(), s.gateways.usedBy(standby, time.Now())
	if n == nil || gateway == nil {
		return
	}

	_, member := n.Parts().Router.Member(gateway.peer)
	path := n.Parts().Switch.Forwarder().Path(gateway.peer).Best
	if !member || !path.Works || path.Kind != "direct" {
		return
	}

	g := &s.gateways
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.usurped == nil {
		g.usurped = map[*host]time.Time{}
	}
	g.usurped[standby] = time.Now()
}

// lastSeen returns when a standby last saw the daemon of a gateway at work, before some time. The result is zero
// for a host that has never been its standby.
func (g *gateways) lastSeen(standby, gateway *host, before time.Time) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()

	// A choice is recorded up to a tick after it was made.
	for _, at := range slices.Backward(g.sightings[[2]*host{standby, gateway}]) {
		if at.Before(before.Add(-tick)) {
			return at
		}
	}
	return time.Time{}
}

// checkReplacements judges the hosts that have turned away from a gateway. A host that merely follows the
// claim of a standby is not to blame, and a gateway gives way only to such a claim.
func (s *simulation) checkReplacements() {
	g := &s.gateways
	g.mu.Lock()
	choices := g.choices[g.judged:]
	g.judged = len(g.choices)
	g.mu.Unlock()

	for _, c := range choices {
		if c.previous == nil || c.previous == c.host || c.follows {
			continue
		}

		i := incident{
			simulation: s, symptom: replaced, from: c.host, to: c.previous, began: c.at, ended: c.at,
			bypass: c.bypasses, usurped: c.usurps,
		}
		if !i.isExcused() {
			s.history.violate(c.at, "no forwarding gateway is replaced", "%s has replaced %s with %v", c.host, c.previous, c.next)
		}
	}
}

// checkTakeover checks that a standby has replaced a failed gateway in time. It needs a round in which that failure
// came first, nothing else happened until the deadline, and no channel was slow.
func (s *simulation) checkTakeover(standbys []*host) {
	all := s.timeline.of(^(lateSegments | lateRoutes))
	if len(all) == 0 || len(standbys) == 0 {
		return
	}
	d, gateway := all[0], all[0].host

	deadline := d.began.Add(s.takeoverLimit())
	reflects := slices.ContainsFunc(standbys, func(h *host) bool { return haveTunnel(h, gateway) })
	switch {
	case s.gateways.usedBy(gateway, d.began) != gateway:
		return
	case d.is(daemonDown) && !reflects:
		deadline = deadline.Add(standbyWait)
	case !d.is(poweredOff):
		return
	}
	if d.ended.Before(deadline) || (len(all) > 1 && all[1].began.Before(deadline)) {
		return
	}

	for _, h := range s.othersThan(gateway) {
		if s.gateways.usedBy(h, deadline) == gateway {
			s.history.violate(deadline, "failover is bounded", "%s still uses the gateway %s", h, gateway)
		}
	}
}

// standbys returns the hosts that offer the route but are not its active gateway. All daemons must be running.
func (s *simulation) standbys() (list []*host) {
	for _, route := range s.hosts[0].Node().Parts().Networks.Routes() {
		for _, g := range route.Gateways[1:] {
			list = append(list, s.hostNamed(g.Peer))
		}
	}
	return list
}
