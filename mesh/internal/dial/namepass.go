package dial

import (
	"cmp"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxLookups is how many host names are looked up at once.
	maxLookups = 32
	// maxNameStarts is how many addresses of one name are dialled in one pass. The first pass dials only
	// one, and the number then doubles, so that the addresses of a single host compete as in RFC 8305
	// (Happy Eyeballs).
	maxNameStarts = 8
	// maxNameAttempts is how many addresses of one name are dialled at once. A dead address takes
	// ConnectTimeout.
	maxNameAttempts = 256
)

// A namePass is the part of a pass that deals with host names.
type namePass struct {
	*targetSet
	situation
	now    time.Time
	starts int             // how many more connections may be started for names that are not covered
	keep   map[string]bool // receives the keys of the targets that have to stay in the set
	dial   []*Target       // the result
}

// run starts the lookups and attempts that are due. It returns how many names are not covered, and how
// many of the covered names would not heal a partition.
func (p *namePass) run(names []*Target) (uncovered, unreliable int) {
	lookups := 0
	for _, name := range names {
		if name.busy() {
			lookups++
		}
	}
	for _, name := range names {
		p.survey(name)
		if !name.listing.covered {
			uncovered++
		} else if !name.listing.healsPartitions() {
			unreliable++
		}
		switch {
		case name.busy(): // the addresses may be about to change
		case name.next.After(p.now):
			name.state = targetWaiting
			p.dialAddresses(name.listing)
		case lookups < maxLookups:
			lookups++
			name.state = targetAttempting
			p.dial = append(p.dial, name)
		}
	}
	return uncovered, unreliable
}

// survey finds the members that have the addresses of a name, and decides whether the name is covered.
func (p *namePass) survey(name *Target) {
	l, covered := name.listing, false
	l.balanced = false
	for _, a := range l.recent {
		t := a.target
		p.assess(l, a)
		l.balanced = l.balanced || a.varied && p.members.published(t.endpoint.addrPort(p.port)) == 0
		covered = covered || !p.needsConnection(t, p.situation)
	}
	if l.covered && !covered { // the peer may have moved
		name.next, name.interval = p.now, retryFirst
	}
	l.covered = covered
}

// assess finds the member that has an address, and decides whether the address needs more answers.
func (p *namePass) assess(l *listing, a *address) {
	if p.members.isMember(a.outsider) {
		a.outsider = instance{}
	}

	a.target.answered = 0 // or else neighbourAt would find the previous owner
	a.target.answered, a.guessed = p.owner(a)
	a.doubtful = a.guessed || p.needsAnswers(l, a)
}

// owner returns the member that has an address, or 0. guessed reports that the member has merely dialled
// from that IP address.
func (p *namePass) owner(a *address) (name peer.Name, guessed bool) {
	addr := a.target.endpoint.addrPort(p.port)
	if name := p.members.published(addr); name != 0 {
		return name, false
	}
	if a.answers > 0 && p.members.isMember(a.heard) {
		return a.heard.name, false
	}
	if a.probed { // a peer outside the mesh has answered, whoever else uses the IP address
		return 0, false
	}
	name = p.neighbourAt(a.target, p.conns)
	return name, name != 0 && !connectedTo(p.conns, addr)
}

// needsAnswers reports whether an address has to be asked again, because it may be a load balancer's.
func (p *namePass) needsAnswers(l *listing, a *address) bool {
	addr := a.target.endpoint.addrPort(p.port)
	if a.answers == 0 || len(l.answer) > maxBalancers || addr.Addr().IsLoopback() || p.members.published(addr) != 0 {
		return false
	}
	if a.varied && a.outsider.name != 0 {
		return a.answers < maxSearchAnswers
	}
	if a.varied || a.heard.name == p.members.self {
		return a.answers < maxAnswers
	}
	return a.answers < minAnswers
}

// wanted returns the addresses of a name that have to be dialled sooner or later. New addresses come
// first, and then the addresses that have waited longest.
func (p *namePass) wanted(l *listing) []*address {
	var first, failed []*address
	for _, a := range l.answer {
		t := a.target
		explained := t.answered == p.members.self || t.answered != 0 && l.covered
		switch {
		case !explained:
		case a.doubtful:
			p.prepareProbe(a)
		case t.never && !t.isFinal(): // it led to the local peer, but may pass to another host
		default:
			a.probed = false
			continue
		}
		switch {
		case a.target.busy(): // prepareProbe may have replaced t
		case a.hasFailed():
			failed = append(failed, a)
		default:
			first = append(first, a)
		}
	}
	slices.SortStableFunc(failed, func(a, b *address) int { return a.target.next.Compare(b.target.next) })
	return append(first, failed...)
}

// prepareProbe readies the address of a member for another probe.
func (p *namePass) prepareProbe(a *address) {
	old := a.target
	a.probed = false
	if old.state != targetConnected && !old.never {
		return
	}
	// The old target stays with its connection, or with its verdict that the address is the local peer's.
	p.renewTarget(a, old.endpoint, p.now)
	a.target.answered, a.target.tried = old.answered, true
}

// dialAddresses starts the attempts to the addresses of a name that are due.
func (p *namePass) dialAddresses(l *listing) {
	tried, pending, connecting := 0, 0, false
	for _, a := range l.answer {
		t := a.target
		if t.state == targetAttempting {
			pending++
			connecting = connecting || !t.Probe
		}
		if t.tried || t.busy() {
			tried++
		}
	}
	starts := min(tried+1, maxNameStarts, maxNameAttempts-pending)
	if p.paused && len(p.conns) > 0 && l.covered {
		starts = 0 // the entries that are on the way will explain most addresses
	}
	retries := retriesUncovered
	if l.covered {
		retries = retriesCovered
	}
	joining := map[peer.Name]bool{}
	for _, a := range p.wanted(l) {
		t := a.target
		p.targets[t.Key], p.keep[t.Key] = t, true
		retry := a.hasFailed()
		if retry && l.retried >= retries && !t.next.After(p.now) {
			t.suspend() // until the next lookup
			continue
		}
		t.state = targetWaiting

		// Probes are of no use once a balancer is known to hide a peer. With round robin, each probe might
		// even take that peer's turn from the connection.
		searching := a.varied && a.outsider.name != 0 && a.answers < maxSearchAnswers
		probe := !a.probed && !searching && (l.covered || connecting || t.answered == p.members.self)
		blocked := starts <= 0 || !l.covered && p.starts <= 0 || a.probed && joining[a.heard.name]
		if blocked || !p.start(t, p.now) {
			continue
		}
		starts--
		if !l.covered {
			p.starts--
		}
		if retry {
			l.retried++
		}
		if !probe {
			connecting = true
			joining[cmp.Or(a.heard.name, t.answered)] = true
		}
		t.Probe, a.probed = probe, false
		p.dial = append(p.dial, t)
	}
}
