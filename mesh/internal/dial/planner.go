// Package dial decides which addresses a peer dials and when, and opens the connections.
//
// Addresses come from three sources: targets that the operator configured, addresses discovered in
// the topology, and the address book of lost members. Section numbers refer to docs/protocol/weavenet-mesh.md.
package dial

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// Config configures a Planner.
type Config struct {
	Port      uint16 // for addresses without a port
	ConnLimit int    // zero or less means no limit
	FullMesh  int    // the size above which the mesh is sparse; zero or less means never
	Discovery bool   // dial discovered peers and former neighbours
	Leaf      bool   // keep only LeafConns connections
	Log       *slog.Logger
	Lag       func() time.Duration // how late the process has been running; may be nil
	Changed   func()               // called after each pass, which may have changed the state of targets
}

// Health tells a Planner what its router knows about other peers. Call Replan when a result changes.
type Health interface {
	// Alive reports whether a peer is a member that has not failed, and is not behind failed peers.
	Alive(peer.Name) bool
	// LiveServers returns how many members are alive and are not leaves, including the local peer.
	LiveServers() int
	// Responds reports whether the connection to a neighbour works.
	Responds(peer.Name) bool
	// Standby reports whether the local peer is a leaf, and keeps the connection to a neighbour on standby.
	Standby(peer.Name) bool
	// Revoked reports whether a peer would be refused.
	Revoked(peer.Name) bool
}

// A Planner schedules connection attempts. It does no I/O itself. Its methods must be called on the
// loop.
type Planner struct {
	// Task runs a pass of the Planner.
	Task loop.Task
	// Retire closes a connection that a sparse mesh does not need, and calls Disconnected.
	Retire func(peer.Name)
	Health

	cfg       Config
	self      peer.Name
	topo      *topology.Topology
	targets   *targetSet
	conns     map[peer.Name]Conn
	book      book
	unnamed   []netip.AddrPort // see addressbook.Book
	place     ownPlace
	cutOff    cutOffState
	siteCount *siteCount
	named     []peer.Name // for a leaf, the members that its configured targets lead to
	forgotten map[peer.Name]forgottenPeer
	members   memberCache
	nicknames nicknameCache
	live      atomic.Int64
	unsized   atomic.Bool // see SizeUnknown
	kinds     atomic.Pointer[addressKinds]

	ctx         context.Context
	start       func(Target)
	firstSearch time.Time // when the members of a restored book are first dialled; zero before Start

	history sizeHistory
}

// NewPlanner returns a Planner without targets.
func NewPlanner(c Config, topo *topology.Topology) *Planner {
	if c.Lag == nil {
		c.Lag = func() time.Duration { return 0 }
	}

	p := &Planner{
		cfg: c, self: topo.Own().Name, topo: topo, targets: newTargetSet(c.Port, rand.Int64N),
		conns: map[peer.Name]Conn{}, forgotten: map[peer.Name]forgottenPeer{}, book: book{}, siteCount: newSiteCount(),
	}
	p.Task.Run = p.pass
	return p
}

// SetJitter replaces the source of retry jitter, so that tests are repeatable.
func (p *Planner) SetJitter(random func(n int64) int64) { p.targets.random = random }

// Start begins dialling, until ctx is done. It must be called before Task runs. For each attempt the
// Planner calls start, which must not block, and expects a call of Ended later.
func (p *Planner) Start(ctx context.Context, start func(Target)) {
	p.ctx, p.start = ctx, start
	p.restore(time.Now())
	p.startSearch(time.Now())
	p.Task.Schedule(time.Now())
}

// Replan schedules a pass, because the topology or the connections have changed.
func (p *Planner) Replan() { p.Task.Throttle(passInterval(p.topo.Size()) + p.cfg.Lag()) }

// Connect adds configured targets. If replace is set, it first removes the existing targets. The
// error lists the invalid targets; the valid targets are added regardless.
func (p *Planner) Connect(replace bool, targets []string) error {
	defer p.targetsChanged()
	defer p.classifyAddresses()
	maps.DeleteFunc(p.forgotten, func(_ peer.Name, f forgottenPeer) bool { return slices.Contains(targets, f.target) })
	return p.targets.connect(replace, targets, time.Now())
}

func (p *Planner) targetsChanged() {
	p.recount()
	p.Replan()
}

// Answered records which peer completed a handshake. It fails if a discovered address led to a peer
// that is not part of this mesh, so that discovery never merges two meshes by accident.
func (p *Planner) Answered(c Conn) error {
	if c.Outbound {
		if !c.Direct && !p.knows(c) {
			return fmt.Errorf("%w: %s at %s", reason.ErrUnknown, c.Name, c.Addr)
		}
		if t := p.targets.targets[c.Target]; t != nil {
			t.answeredBy(c.Name, c.UID)
			t.verified = true
			if t.Direct && t.address == nil && !t.endpoint.isHost() {
				p.targets.noteAnswer(t, c, time.Now())
			}
		}
	}
	p.book.displace(c.Name, p.listener(c).addr)
	return nil
}

// knows reports whether the peer at the other end of a connection is a member, or has been a member.
func (p *Planner) knows(c Conn) bool {
	if p.topo.Entry(c.Name) != nil || p.book.contains(c.Name) {
		return true
	}
	return p.targets.expected[c.Name] != nil || slices.Contains(p.unnamed, c.Addr)
}

// Connected records a new neighbour.
func (p *Planner) Connected(c Conn) {
	c.proxied = !c.Outbound && c.mayBeBalanced()
	p.conns[c.Name] = c
	p.targets.noteConnection(c)
	maps.DeleteFunc(p.forgotten, func(name peer.Name, f forgottenPeer) bool { return name == c.Name || f.addr == c.Addr.Addr() })
	if c.Outbound {
		p.targets.connected(c.Target)
	}
	p.unsized.Store(p.targets.awaitsFirstAnswer())
}

func (p *Planner) connected(name peer.Name) bool {
	_, ok := p.conns[name]
	return ok
}

func (p *Planner) connList() []Conn { return slices.Collect(maps.Values(p.conns)) }

// Disconnected records the loss of a neighbour. cutOff tells whether the network to it has failed.
func (p *Planner) Disconnected(name peer.Name, cutOff bool) {
	p.place.update(p.topo.Graph(), p.cfg.Port)
	m := p.describeNeighbour(p.conns[name])
	m.cutOff = cutOff
	if p.wantsBack(name, m.Leaf) {
		p.loseNeighbour(m, time.Now())
	}

	delete(p.conns, name)
	p.restore(time.Now())
}

// wantsBack reports whether a neighbour has to be dialled if it is lost. A leaf finds its own way back.
func (p *Planner) wantsBack(name peer.Name, leaf bool) bool {
	_, forgotten := p.forgotten[name]
	return !forgotten && p.wasMember(name) && !leaf
}

// wasMember reports whether a neighbour has ever taken part in this mesh. A peer of another mesh, which has
// dialled a reused address, hangs up before it sends its entry. Dialling it back would merge the two meshes.
func (p *Planner) wasMember(name peer.Name) bool {
	e := p.topo.Entry(name)
	onlyHandshake := e != nil && e.Version == 0
	return !onlyHandshake || p.book.contains(name)
}

// listener returns the address at which the remote end of c can be dialled.
func (p *Planner) listener(c Conn) candidate {
	if c.Outbound {
		return candidate{name: c.Name, addr: c.Addr, published: c.Published}
	}
	if advertised := c.Details.Advertised(); advertised.IsValid() {
		return candidate{name: c.Name, addr: advertised}
	}
	return candidate{name: c.Name, addr: netip.AddrPortFrom(c.Addr.Addr(), cmp.Or(c.Port, p.cfg.Port))}
}

// Ended records that an attempt, or the connection that it opened, has ended. remote is the address
// that was reached, or the zero value if no TCP connection was established.
func (p *Planner) Ended(key string, remote netip.AddrPort, err error) {
	set, now := p.targets, time.Now()
	t := set.targets[key]
	if t != nil && !remote.IsValid() && p.isNews(t) {
		p.cfg.Log.Info("peer unreachable", "addr", t.endpoint.addrPort(p.cfg.Port), "err", err)
	}
	set.ended(key, err, now)
	if len(p.conns) > MinConnLimit || (p.cfg.Leaf && p.WorkingRelays() > 0) {
		set.postponeFull(key, now)
	}
	p.targetsChanged()
}

// isNews reports whether a failed attempt is worth a log message, as the first failure in a row of a configured
// target. A host that has been reached in another way is not unreachable.
func (p *Planner) isNews(t *Target) bool {
	if !t.Direct || t.IsSpeculative() || t.err != nil || p.ctx.Err() != nil {
		return false
	}
	return !t.endpoint.isHost() || p.targets.neighbourAt(t, p.connList()) == 0
}

// pass starts the attempts that are due.
func (p *Planner) pass(now time.Time) {
	if p.ctx.Err() != nil {
		return
	}
	p.Observe(now)
	p.restore(now)
	if at := p.history.shrunkAt.Add(fullDelay); at.After(now) {
		p.Task.Schedule(at)
	}
	p.checkCutOff(now)
	p.scheduleEndOfRejoining()
	if p.cfg.Leaf {
		p.identifyTargets()
		p.targets.setPatient(p.atLimit() && !p.cutOff.active(), now)
	}
	if p.cfg.Leaf && p.leafIsDone() {
		p.targets.suspendAll()
		p.recount()
		p.cfg.Changed()
		return
	}

	s := situation{paused: p.paused(now), reachable: p.topo.Graph().Reaches, isLeaf: p.topo.IsLeaf, members: p.directory()}
	if p.cfg.Discovery {
		p.discover(&s)
		s.search = p.search(now)
	}
	if p.cfg.Leaf {
		s.wanted = p.wantedTargets()
	}
	s.conns = p.connList()
	s.satisfied = s.satisfied || p.atLimit()
	p.targets.eager = 0
	if p.partitioned(now) && !p.cfg.Leaf {
		p.targets.eager = p.targets.spareEager()
	}
	for _, t := range p.targets.pass(s, now) {
		t.CutOff = p.CutOff()
		p.start(*t)
	}
	p.endSearch(now)
	if at := p.targets.due(); !at.IsZero() {
		p.Task.Schedule(now.Add(max(at.Sub(now), passPause)))
	}
	p.recount()
	p.cfg.Changed()
}

// atLimit reports whether this peer has all the connections that it may keep.
func (p *Planner) atLimit() bool {
	if p.cfg.Leaf {
		return p.Relays() >= LeafConns
	}
	return p.cfg.ConnLimit > 0 && len(p.conns) >= p.cfg.ConnLimit
}

// paused reports whether discovery has to wait because the mesh is growing, and if so schedules
// another pass.
func (p *Planner) paused(now time.Time) bool {
	until := p.GrowingUntil()
	if !until.After(now) {
		return false
	}
	p.Task.Schedule(until)
	// A neighbour that is over its limit cannot close its connection to this peer until this peer
	// has enough other connections, so discovery must not wait in that case.
	for name := range p.conns {
		if limit := p.cfg.ConnLimit; limit > 0 && len(p.conns) < MinConnLimit && p.topo.Entry(name).Conns.Len() > limit {
			return false
		}
	}
	return true
}

// discover adds the addresses of the peers to connect to, and closes surplus connections.
func (p *Planner) discover(s *situation) {
	if !p.targets.patient {
		s.lost = p.lostAddresses
	}
	if p.cfg.Leaf {
		p.discoverForLeaf(s)
		return
	}

	// A list of all hosts, as Kubernetes provides, must not make a full mesh out of a sparse mesh.
	s.entryPoints = p.cfg.FullMesh > 0 && p.Live() > p.cfg.FullMesh
	if s.entryPoints && p.Sparse() {
		p.targets.identify(p.topo.Graph())
	}
	s.satisfied = p.overLimit() && len(p.conns) >= p.rings() || s.entryPoints && p.Sparse() && len(p.conns) >= MinConnLimit
	s.sparse = p.Sparse() && len(p.conns) > 1 // closing a surplus connection leaves at least two

	observed, published := p.targets.attempting()
	s.wantPublished = maxPublishedAttempts - published
	switch {
	case s.paused:
	case p.partial():
		s.wanted, s.learned = p.chooseNeighbours()
		s.want = topology.Rings - observed
		if p.Sparse() {
			p.retireSurplus(s.wanted)
		}
	case len(p.conns) < p.topo.Size()-1:
		s.learned, s.want = p.everybody(), maxAttempts-observed
	}
}

// everybody returns the addresses of all unconnected peers that are not leaves, in random order.
func (p *Planner) everybody() []candidate {
	var list []candidate
	for name, observed := range byPeer(learn(p.topo, p.connected, p.cfg.Port)) {
		if !p.topo.IsLeaf(name) {
			list = append(list, p.withPublished(observed)...)
		}
	}

	for i := range list {
		if list[i].name < p.self {
			list[i].wait = yieldDelay(p.topo.Size())
		}
	}
	shuffle(list)
	return list
}
