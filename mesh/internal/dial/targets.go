package dial

import (
	"cmp"
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// targetSet holds the retry state of every address to dial. It does no I/O and has no clock.
type targetSet struct {
	port    uint16              // for addresses without a port
	direct  map[string]endpoint // configured targets, by the text they were given as
	targets map[string]*Target
	random  func(n int64) int64
	serial  int // makes the keys of the addresses of host names unique
	eager   int // how many more targets the current pass may dial eagerly

	// patient is set while the peer has the connections that it needs, and merely prefers its configured targets.
	patient bool
	// adrift is set if the last pass has found that only lost members can lead back to the mesh.
	adrift bool

	expected map[peer.Name]*expectation   // see restart.go
	hosts    map[netip.AddrPort][]*Target // the host targets that needed a connection in the last pass
	distant  map[string]distantHost       // by nickname; see noteConnection
}

func newTargetSet(port uint16, random func(n int64) int64) *targetSet {
	return &targetSet{
		port: port, random: random, direct: map[string]endpoint{}, targets: map[string]*Target{},
		expected: map[peer.Name]*expectation{}, hosts: map[netip.AddrPort][]*Target{}, distant: map[string]distantHost{},
	}
}

// key returns the "host:port" under which an endpoint's target is stored. An SRV name has no port.
func (d *targetSet) key(e endpoint) string {
	port := cmp.Or(e.port, d.port)
	if e.nickname != "" {
		return e.nickname + "@" + netip.AddrPortFrom(e.addr, port).String()
	}
	if e.alternate != nil { // several hosts may have the same first address
		return e.addrPort(d.port).String() + "|" + e.alternate.addrPort(d.port).String()
	}
	if e.addr.IsValid() {
		return netip.AddrPortFrom(e.addr, port).String()
	}
	if srvname.Is(e.text) {
		return e.host
	}
	return net.JoinHostPort(e.host, strconv.Itoa(int(port)))
}

// connect adds or replaces configured targets. Targets that were waiting for a retry become due
// immediately.
func (d *targetSet) connect(replace bool, texts []string, now time.Time) error {
	if replace {
		clear(d.direct)
	}
	var errs []error
	for _, text := range texts {
		e, err := parseTarget(text)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		d.direct[text] = e
		t := d.configured(e)
		t.restart(now)
		if public := d.targets[d.publicKey(t)]; public != nil {
			public.restart(now)
		}
		if t.IsName() {
			for _, a := range t.listing.answer {
				a.target.restart(now)
			}
		}
	}
	return reason.Join(errs)
}

// configured returns the target of a configured endpoint. A host name is added to the set at once, and
// an address only by the pass that has to dial it.
func (d *targetSet) configured(e endpoint) *Target {
	key := d.key(e)
	if t := d.targets[key]; t != nil {
		return t
	}
	t := &Target{Key: key, Direct: true, endpoint: e, interval: retryFirst}
	if !e.addr.IsValid() {
		t.listing = &listing{recent: map[netip.AddrPort]*address{}}
		d.targets[key] = t
	}
	return t
}

// configuredKeys returns the configured endpoints by the keys of their targets.
func (d *targetSet) configuredKeys() map[string]endpoint {
	keys := make(map[string]endpoint, len(d.direct))
	for _, e := range d.direct {
		key := d.key(e)
		if keys[key].port == 0 { // an explicit port is the stricter spelling; see neighbourAt
			keys[key] = e
		}
	}
	return keys
}

func (d *targetSet) forget(texts []string) {
	for _, text := range texts {
		delete(d.direct, text)
	}
}

// candidate is an address learned from the topology.
type candidate struct {
	name peer.Name
	addr netip.AddrPort
	wait time.Duration // before a first attempt

	published bool // the address may be a stranger's; see published.go
	once      bool // a failed attempt is repeated only after hours

	// These fields describe the address of a lost member.
	onlyPAKE bool // see Target.OnlyPAKE
	quiet    bool // see Target.quiet
	rarely   bool // retries back off to RetryMax in any case
}

// situation is the input of a pass.
type situation struct {
	conns         []Conn
	learned       []candidate        // best first
	want          int                // how many learned addresses to dial now
	wantPublished int                // the same for published addresses
	paused        bool               // learned is empty only because discovery is waiting
	wanted        []peer.Name        // peers to dial even if there are enough connections
	satisfied     bool               // there are enough connections
	sparse        bool               // targets whose connections were closed as surplus are unnecessary
	entryPoints   bool               // there are too many configured targets to dial all of them at once
	lost          func() []candidate // returns unreachable former neighbours; nil disables redialling them
	search        search             // empty unless the peer is cut off
	reachable     func(peer.Name) bool
	isLeaf        func(peer.Name) bool // may be nil
	members       directory            // needed only for host names and host targets
}

// Conn describes an open connection.
type Conn struct {
	Name     peer.Name
	UID      peer.UID
	Nickname string
	Addr     netip.AddrPort
	Outbound bool
	Port     uint16 // the listening port that the peer announced, or 0
	Target   string // for an outbound connection, the Key of its Target
	Direct   bool   // for an outbound connection, whether its Target is configured

	Published     bool             // for an outbound connection, whether its Target has a Publisher
	Details       topology.Details // from the handshake
	AcceptsProbes bool             // the peer does not report a probe as a refused connection

	proxied bool // the connection is inbound, and may come from a load balancer
}

// pass selects the targets to dial now, marks them as being attempted, and returns them (section
// 7.2).
func (d *targetSet) pass(s situation, now time.Time) (dial []*Target) {
	configured := d.configuredKeys()
	d.inquireAboutSources(s.conns, configured, now)

	var valid, names, inquired []*Target
	balancers := 0 // that need no connection
	for _, e := range configured {
		t := d.configured(e)
		t.endpoint = e // the address may have been discovered first
		t.identifyHost(s.members)
		if t.inquiry != nil {
			inquired = append(inquired, t)
		}
		switch {
		case t.IsName():
			names = append(names, t)
		case d.needsConnection(t, s):
			if d.targets[t.Key] == nil {
				t.next = now
				d.targets[t.Key] = t
			}
			t.Direct = true
			t.OnlyPAKE = d.distant[t.Nickname()].supportsPAKE
			t.quiet = false
			valid = append(valid, t)
		default:
			t.suspend()
			if t.isBalanced() {
				balancers++
			}
		}
	}
	d.indexHosts(valid)
	learned := map[string]bool{}
	for _, c := range s.learned {
		key := c.key()
		if _, direct := configured[c.addr.String()]; direct || learned[key] || connectedTo(s.conns, c.addr) || d.hostAt(c) != nil {
			continue
		}
		learned[key] = true
		if t := d.consider(key, c, &s, now); t != nil {
			dial = append(dial, t)
		}
	}
	starts := math.MaxInt
	if s.entryPoints {
		starts = maxAttempts
		if s.paused && len(s.conns) > 0 {
			starts = 0 // the entries that are on the way will identify most targets
		}
	}
	for _, t := range valid {
		if starts > 0 && d.start(t, now) {
			dial, starts = append(dial, t), starts-1
		}
	}
	dial = append(dial, d.dialPublic(valid, learned, now)...)
	plan := namePass{targetSet: d, situation: s, now: now, starts: starts, keep: learned}
	uncovered, unreliable := plan.run(names)
	plan.runInquiries(inquired)
	unconnected := len(valid) + uncovered
	dial = append(dial, plan.dial...)
	// A connected target leads back to the mesh after a partition. See healsPartitions for the exceptions.
	noTarget := unconnected+unreliable+balancers == len(configured)
	urgent := unconnected > 0 || len(s.conns) == 0
	dial = append(dial, d.dialLost(s, learned, noTarget, urgent, now)...)
	for key, t := range d.targets {
		if _, direct := configured[key]; direct || learned[key] || t.busy() {
			continue
		}
		if s.paused {
			t.suspend()
		} else {
			delete(d.targets, key)
		}
	}
	return dial
}

// needsConnection reports whether a configured address has to be dialled.
func (d *targetSet) needsConnection(t *Target, s situation) bool {
	if d.neighbourAt(t, s.conns) != 0 {
		return false
	}

	// Without another way to its peer, the target may be the only link to a part of the mesh.
	if t.answered == 0 || !s.reachable(t.answered) || slices.Contains(s.wanted, t.answered) {
		return true
	}

	// A leaf keeps its own connections.
	if s.isLeaf != nil && s.isLeaf(t.answered) {
		return false
	}

	// The peer has turned us away, and would do so again.
	full := errors.Is(t.err, reason.ErrLimit)
	surplus := s.sparse && errors.Is(t.err, reason.ErrSurplus)
	if full || surplus {
		return false
	}

	return !s.satisfied
}

// neighbourAt returns the neighbour that a configured address leads to, or 0.
func (d *targetSet) neighbourAt(t *Target, conns []Conn) peer.Name {
	for _, c := range conns {
		if t.Nickname() != "" && c.Nickname != "" {
			if c.Nickname == t.Nickname() {
				return c.Name
			}
			continue
		}

		dialledUs := t.endpoint.port == 0 && !c.Outbound && t.endpoint.hasInterface(c.Addr.Addr())
		if c.Name == t.answered || t.endpoint.listensAt(c.Addr, d.port) || dialledUs {
			return c.Name
		}
	}
	return 0
}

// promising reports whether an address has not failed since it was last connected.
func (d *targetSet) promising(c candidate) bool {
	t := d.targetOf(c)
	return t == nil || t.err == nil || errors.Is(t.err, reason.ErrSurplus)
}

func connectedTo(links []Conn, addr netip.AddrPort) bool {
	return slices.ContainsFunc(links, func(l Conn) bool { return l.Addr == addr })
}

// consider starts a learned target if there is room for it.
func (d *targetSet) consider(key string, c candidate, s *situation, now time.Time) *Target {
	want := &s.want
	if c.published {
		want = &s.wantPublished
	}

	t := d.targets[key]
	if t == nil {
		if *want <= 0 {
			return nil
		}
		t = newTarget(key, c, now.Add(c.wait))
		d.targets[key] = t
	}
	if t.lost { // the peer is back, so the failures during its absence say nothing
		t.lost, t.next, t.interval = false, now.Add(c.wait), retryFirst
		t.OnlyPAKE = false
		t.quiet = false
	}
	t.once = c.once
	t.Direct = false
	t.Sought = c.name
	if *want <= 0 && (t.state == targetWaiting || t.state == targetSuspended) {
		t.state = targetSuspended
		return nil
	}
	if d.start(t, now) {
		*want--
		return t
	}
	return nil
}

// start marks a target as attempted if it is due.
func (d *targetSet) start(t *Target, now time.Time) bool {
	if t.busy() {
		return false
	}
	t.state = targetWaiting
	if now.Before(d.reservedUntil(t)) {
		return false
	}
	t.eager = d.eager > 0 && !t.IsSpeculative() && (t.err == nil || noResponse(t.err))
	if t.isFinal() || !t.eager && t.next.After(now) {
		return false
	}
	if t.eager {
		d.eager--
	}
	t.state = targetAttempting
	t.verified = false
	return true
}

// due returns the time of the next attempt, or the zero time if no attempt is planned.
func (d *targetSet) due() (next time.Time) {
	for _, t := range d.targets {
		if t.state == targetWaiting && !t.isFinal() && (next.IsZero() || t.next.Before(next)) {
			next = t.next
		}
	}
	return next
}

// attempting returns how many observed and how many published addresses are being dialled.
func (d *targetSet) attempting() (observed, published int) {
	for _, t := range d.targets {
		switch {
		case t.state != targetAttempting || t.Direct:
		case t.Publisher != 0:
			published++
		default:
			observed++
		}
	}
	return observed, published
}
