package mesh

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/internal/identity"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A nameGuard keeps a second peer with the same name, such as a cloned virtual machine, from
// displacing the first. It is safe for concurrent use.
//
// From a neighbour's point of view, a copy looks exactly like a restart: a known name connects with a
// new UID. The difference is whether the previous instance is still running, so the guard asks it
// before accepting the newcomer. Section 14 of docs/protocol/weavenet-mesh.md has the details.
type nameGuard struct {
	*core
	restarts  *restarts
	started   int64
	joined    atomic.Int64
	duplicate atomic.Pointer[DuplicateError] // set once the local peer is known to be the copy
	withdraw  context.CancelCauseFunc        // closes all connections permanently; set by Run

	mu        sync.Mutex
	conflicts identity.Log
	probes    map[chan identity.Instance]peer.Name // unanswered probes and the peers they ask for
	floods    ratelimit.Limiter
	warnings  ratelimit.Limiter
}

func newNameGuard(c *core, restarts *restarts) *nameGuard {
	limit := ratelimit.Limiter{Interval: reportInterval, Burst: reportBurst}
	return &nameGuard{
		core: c, restarts: restarts, started: max(1, time.Now().UnixNano()), floods: limit, warnings: limit,
		probes: map[chan identity.Instance]peer.Name{},
	}
}

// self describes the local peer, which is reached via n.
func (g *nameGuard) self(n *neighbour) identity.Instance {
	return identity.Instance{
		UID: g.cfg.UID, Nickname: g.cfg.Nickname, Started: g.started, Joined: g.joined.Load(),
		Address: netip.AddrPortFrom(n.Local.Addr(), cmp.Or(g.listenAddr().Port(), n.Local.Port())).String(),
	}
}

// instanceOf describes the peer at the other end of n, as of its handshake.
func instanceOf(n *neighbour) identity.Instance {
	f, addr := &n.Session.Remote, n.Remote
	if !n.Outbound && f.Port != 0 {
		addr = netip.AddrPortFrom(addr.Addr(), f.Port)
	}
	return identity.Instance{UID: f.UID, Nickname: f.Nickname, Address: addr.String(), Started: f.Started, Joined: f.Joined}
}

// check decides whether a connection may be added. Unless either end is Weave Net, they exchange their
// verdicts first, so that a copy learns why it is refused and never considers itself connected.
func (g *nameGuard) check(n *neighbour) error {
	if n.name() == g.cfg.Name {
		return g.checkOwnName(n)
	}
	conflict, err := g.checkIncumbent(n)
	if err != nil {
		return err
	}
	verdict := []byte{wire.TagDelta, wire.DeltaVerdict}
	if conflict != nil {
		verdict = append(verdict, identity.Message{Kind: identity.Report, Conflict: *conflict}.Encode()...)
		err = conflictError(*conflict)
	} else {
		verdict = append(verdict, g.checkShortID(n)...)
	}
	if n.Delta {
		err = cmp.Or(err, g.exchangeVerdicts(n, verdict))
	}
	return err
}

func (g *nameGuard) exchangeVerdicts(n *neighbour, ours []byte) error {
	msg, err := n.Exchange(ours)
	if err != nil {
		return err
	}
	if bytes.HasPrefix(msg, wire.GoodbyeMessage(wire.GoodbyeRefused)) {
		return reason.ErrNotAdmittedThere
	}
	if bytes.HasPrefix(msg, wire.GoodbyeMessage(wire.GoodbyeCluster)) {
		return g.otherClusterError(n)
	}

	body, ok := bytes.CutPrefix(msg, []byte{wire.TagDelta, wire.DeltaVerdict})
	if !ok {
		return fmt.Errorf("%w: expected a verdict", reason.ErrMalformed)
	}
	if len(body) <= shortIDSize {
		n.freeShortID, err = parseFreeShortID(body)
		return err
	}
	m, err := identity.Parse(body)
	if err != nil {
		return err
	}
	g.record(m.Conflict, n)
	return conflictError(m.Conflict)
}

// checkOwnName explains why a connection to a peer with the local name is refused.
func (g *nameGuard) checkOwnName(n *neighbour) error {
	other := instanceOf(n)
	if other.UID == g.cfg.UID {
		return reason.ErrSelf
	}
	c := identity.Judge(g.cfg.Name, g.self(n), other)
	if other.Started == 0 { // Weave Net, so neither side can tell which is the copy
		return fmt.Errorf("%w: %s", reason.ErrOurName, publicConflict(c, time.Time{}).users())
	}
	g.report(c, n)
	return conflictError(c)
}

// checkIncumbent looks for a running instance that has the name of n but another UID. It returns a
// conflict if n is the copy. Otherwise n may replace the instance that it stores in n.predecessor.
func (g *nameGuard) checkIncumbent(n *neighbour) (*identity.Conflict, error) {
	if _, uid := g.incumbent(n); uid == 0 {
		return nil, nil
	}
	answers := make(chan identity.Instance, 1)
	g.mu.Lock()
	g.probes[answers] = n.name()
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.probes, answers)
	}()

	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for start, send, outranked := time.Now(), true, false; ; {
		changed := g.changed.Next()
		via, uid := g.incumbent(n)
		if n.predecessor = uid; uid == 0 {
			return nil, nil
		}
		direct, waited := via.name() == n.name(), time.Since(start)
		_, _, rtt := via.Stats()
		switch {
		case !direct && g.hasAnnouncedStop(n.name(), uid):
			// A peer that missed the end of its connection may list the stopped instance for a minute.
			return nil, nil
		case waited < probeTimeout(rtt):
		case outranked || !direct || !via.Acknowledged():
			return nil, nil
		case waited >= stalledTimeout:
			// The process exists, because its kernel acknowledges, but it may be shutting down. The
			// newcomer gets no verdict and will retry.
			return nil, fmt.Errorf("%w: %s at %s is not responding", reason.ErrDuplicate, n.name(), via.Remote)
		}
		if send && !outranked {
			g.probe(via, n.name())
		}
		send = false
		select {
		case incumbent := <-answers:
			if incumbent.UID == n.Session.Remote.UID {
				return nil, nil
			}
			if incumbent.Started != 0 && incumbent.Address == instanceOf(n).Address {
				// Two running processes cannot listen at one address, so n is an earlier run whose handshake
				// was delayed. It would outrank its successor and make it leave the mesh.
				return nil, fmt.Errorf("%w: %s has restarted during the handshake", reason.ErrDuplicate, n.name())
			}
			if direct {
				incumbent.Address = instanceOf(via).Address
			}
			c := identity.Judge(n.name(), incumbent, instanceOf(n))
			g.report(c, n)
			if c.Original.UID == incumbent.UID {
				return &c, nil
			}
			// The original is returning, and the copy took its place meanwhile. Wait for it to leave.
			g.unicast(via, n.name(), identity.Message{Kind: identity.Report, Conflict: c})
			outranked = true
		case <-tick.C:
			send = true
		case <-changed:
		case <-n.Context().Done():
			return nil, reason.ErrStopped
		}
	}
}

// hasAnnouncedStop reports whether an instance has sent a stop notice that is still in effect.
func (g *nameGuard) hasAnnouncedStop(name peer.Name, uid peer.UID) (announced bool) {
	<-g.loop.Do(func() {
		announced = g.restarts.notices[wire.Stop{Name: name, UID: uid}] != nil
	})
	return announced
}

// incumbent returns the UID under which the mesh reaches the name of n, and the neighbour that leads
// there. The UID is zero if the name is unreachable or already belongs to n.
func (g *nameGuard) incumbent(n *neighbour) (via *neighbour, uid peer.UID) {
	v := g.view.Load()
	if via = v.neighbours[n.name()]; via != nil {
		uid = via.Session.Remote.UID
	} else if via = v.nextHop(n.name()); via != nil {
		uid = v.graph.Entry(n.name()).UID
	}
	if uid == n.Session.Remote.UID {
		return nil, 0
	}
	return via, uid
}

// probe asks the named peer for a sign of life. A Weave Net peer ignores the question, but if it is a
// neighbour, it can be made to send something back.
func (g *nameGuard) probe(via *neighbour, name peer.Name) {
	g.unicast(via, name, identity.Message{Kind: identity.Probe, Conflict: identity.Conflict{Name: name}})
	if via.name() != name || via.Session.Remote.Started != 0 {
		return
	}

	// Weave Net has no ping, but it relays a unicast that is addressed to its sender.
	g.unicast(via, g.cfg.Name, identity.Message{Kind: identity.Alive, Conflict: identity.Conflict{Name: name, Original: instanceOf(via)}})
}

func (g *nameGuard) answer(name peer.Name, alive identity.Instance) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for answers, asked := range g.probes {
		if asked == name && len(answers) == 0 {
			answers <- alive
		}
	}
}

// receive handles a message on identity.Channel. A malformed message is dropped without closing the
// connection, because the neighbour may only have relayed it.
func (g *nameGuard) receive(from *neighbour, src peer.Name, payload []byte) {
	m, err := identity.Parse(payload)
	if err != nil {
		return
	}
	switch self := g.self(from); {
	case m.Kind == identity.Probe && m.Name == g.cfg.Name:
		g.unicast(from, src, identity.Message{Kind: identity.Alive, Conflict: identity.Conflict{Name: m.Name, Original: self}})
	case m.Kind == identity.Alive:
		g.answer(m.Name, m.Original)
	case m.Kind == identity.Claim && m.Name == g.cfg.Name && m.Original.UID != self.UID && self.Outranks(m.Original):
		g.report(identity.Conflict{Name: m.Name, Original: self, Duplicate: m.Original}, from)
	case m.Kind == identity.Report:
		g.record(m.Conflict, from)
	}
}

// claim tells the mesh that another instance is using the local name. This settles conflicts that no
// handshake noticed, for example after two partitions have merged.
func (g *nameGuard) claim(via *neighbour) {
	g.flood(identity.Message{Kind: identity.Claim, Conflict: identity.Conflict{Name: g.cfg.Name, Original: g.self(via)}})
}

// report tells all peers about a conflict, and records it.
func (g *nameGuard) report(c identity.Conflict, via *neighbour) {
	g.flood(identity.Message{Kind: identity.Report, Conflict: c})
	g.record(c, via)
}

// record remembers a conflict, and leaves the mesh if the local peer is the copy.
func (g *nameGuard) record(c identity.Conflict, via *neighbour) {
	now := time.Now()
	if c.Evicts(g.cfg.Name, g.self(via), now) {
		if err := (&DuplicateError{publicConflict(c, now)}); g.duplicate.CompareAndSwap(nil, err) {
			g.cfg.Log.Warn("left the mesh because of a duplicate peer name", "err", err)
			g.withdraw(err)
			g.changed.Notify()
		}
		return
	}
	if c.Duplicate.UID == g.cfg.UID {
		return // an outdated verdict; the next one will name the other instance
	}
	g.mu.Lock()
	warn := g.conflicts.Add(c, now) && g.warnings.Allow(now)
	g.mu.Unlock()
	if warn {
		g.cfg.Log.Warn("duplicate peer name", "peer", c.Name, "original", c.Original.Address, "duplicate", c.Duplicate.Address)
	}
}

func (g *nameGuard) unicast(via *neighbour, to peer.Name, m identity.Message) {
	_ = via.Out.Send(wire.EncodeMessage(wire.TagUnicast, identity.Channel, g.cfg.Name, to, m.Encode())) // probes are repeated
}

// flood sends gossip to all neighbours, which relay it.
func (g *nameGuard) flood(m identity.Message) {
	g.mu.Lock()
	allowed := g.floods.Allow(time.Now())
	g.mu.Unlock()
	if !allowed {
		return
	}
	m.Nonce = rand.Uint64()
	msg := wire.EncodeMessage(wire.TagGossip, identity.Channel, g.cfg.Name, 0, m.Encode())
	for _, n := range g.view.Load().neighbours {
		n.Out.Relay(msg)
	}
}

// status returns the recent conflicts. The conflict that made the local peer leave never expires.
func (g *nameGuard) status() (list []NameConflict) {
	if err := g.duplicate.Load(); err != nil {
		list = append(list, err.Conflict)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range g.conflicts.Recent(time.Now()) {
		list = append(list, publicConflict(r.Conflict, r.Last))
	}
	return list
}

func publicConflict(c identity.Conflict, last time.Time) NameConflict {
	public := func(i identity.Instance) PeerInstance {
		return PeerInstance{UID: i.UID, Nickname: i.Nickname, Address: i.Address}
	}
	return NameConflict{Name: c.Name, Original: public(c.Original), Duplicate: public(c.Duplicate), Last: last}
}

func conflictError(c identity.Conflict) error {
	return fmt.Errorf("%w: %s", ErrNameTaken, publicConflict(c, time.Time{}).users())
}

const (
	// maxClones is how many other instances with our name Status lists.
	maxClones = 8
	// sureOfDuplicate is how often another instance must overtake our version to prove that it is
	// running. An entry left over from before a restart does so only once or twice.
	sureOfDuplicate = 3
)

// cloneLog tracks topology entries that have the local peer's name but another UID. It belongs to the
// loop.
type cloneLog struct {
	*core
	names *nameGuard
	list  []CloneStatus // most recently heard last
}

// record notes that the neighbour via has reported such an entry.
func (l *cloneLog) record(other *topology.Entry, via peer.Name, now time.Time) {
	c := CloneStatus{UID: other.UID, Via: via, Heard: 1, Last: now, Address: l.addressOf(other)}
	if i := slices.IndexFunc(l.list, func(k CloneStatus) bool { return k.UID == c.UID }); i >= 0 {
		c.Heard += l.list[i].Heard
		c.Address = cmp.Or(c.Address, l.list[i].Address)
		l.list = slices.Delete(l.list, i, i+1)
	}
	if c.Heard >= sureOfDuplicate {
		c.Err = fmt.Errorf("%w: %s is used by this peer at %s and by another peer at %s (reported by %s)", ErrNameTaken,
			l.cfg.Name, l.listenAddr(), cmp.Or(c.Address, "an unknown address"), via)
		c.Reason = c.Err.Error()
	}
	if c.Heard == sureOfDuplicate {
		l.cfg.Log.Warn("another peer has our name", "uid", c.UID, "err", c.Err)
	}
	// The instances overtake each other in turn, so one round later both have logged the problem.
	if n := l.neighbours[via]; n != nil && c.Heard > sureOfDuplicate {
		l.names.claim(n)
	}
	l.list = append(l.list, c)
	if len(l.list) > maxClones {
		l.list = l.list[1:]
	}
}

// addressOf looks up the other instance's address in the entries of its neighbours. Peers that are
// also our neighbours are skipped, because they might be listing our address.
func (l *cloneLog) addressOf(other *topology.Entry) string {
	for c := range other.Conns.All() {
		witness := l.topo.Entry(c.Remote)
		if witness == nil || l.connected(c.Remote) {
			continue
		}
		for back := range witness.Conns.All() {
			if back.Remote == other.Name {
				return back.Address.String()
			}
		}
	}
	return ""
}
