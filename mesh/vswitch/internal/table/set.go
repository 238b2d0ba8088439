// Package table keeps one table of paths for each peer, and answers where a frame goes next.
//
// Four sources feed the tables: the mesh provides the routes, each bundle provides the links of one
// connection, each session provides its link, and measurements lower the cost of a relay. Readers load an
// immutable [Snapshot], which builds a peer's [Table] on first use and applies [paths.Choose] to it.
package table

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/link/floodfilter"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A Path is an entry in a table. Its Handle is the link that the switch gives frames to, or nil if the
// routes lead to a neighbour that has no link.
type Path = paths.Path[*Link]

// A Connection holds the entries that the bundle of one connection contributes. It is immutable.
type Connection struct {
	Owner Verifier
	Tell  func(tag byte, payload []byte) // see [Snapshot.Tell]; may be nil
	Local netip.Addr                     // this host's end of the connection
	Paths []Path                         // one for each common overlay; the cost is the position in the order of preference
	// Current is the best entry apart from TCP, and Best is the best of all. They are [paths.None] if the
	// connection has become useless.
	Current, Best int
	Established   bool // a link other than TCP has worked at some time
	Lossy         bool // the current link loses many probes
	SetsUpKernel  bool // a kernel link that is preferred to Best has reported neither success nor failure yet
	BPDUs         bool // the peer forwards spanning tree frames
	Warns         bool // the peer's end has a tunnel, so it sends and needs [TagWarning]

	Filter *floodfilter.Filter // as the peer has announced it; see [Snapshot.Filter]
}

// A Verifier probes its links on request.
type Verifier interface {
	// Verify probes the link in use. The result is closed when the link has reported, or cannot report.
	Verify() <-chan struct{}
	// Wake gives the links their normal heartbeat for AwakeTime. It takes no lock.
	Wake()
	// WakeTunnel does the same for the kernel tunnel of a full mesh, and has no effect on other connections.
	WakeTunnel()
}

// Down reports whether no link other than TCP works, although one may recover.
func (c *Connection) Down() bool {
	return c.Current != paths.None && !c.Paths[c.Current].State.Works() &&
		slices.ContainsFunc(c.Paths, func(p Path) bool { return p.State == paths.Down })
}

// losesProbes reports whether either end may have taken the link out of the routes because of its losses.
func (c *Connection) losesProbes() bool {
	const oneOutage = 2
	return c.Lossy || c.Paths[c.Current].Handle.Quality().Recent.Lost > oneOutage
}

// OverTCP reports whether the connection itself carries the frames.
func (c *Connection) OverTCP() bool { return c.Best != c.Current }

func (c *Connection) best() *Path { return &c.Paths[c.Best] }

// forFrames returns the connection as it is for frames from src to dst. That differs from c only if the best
// link is a kernel tunnel, and one of the two peers has no short ID. The tunnel is then held, and the links
// behind it are usable even on hold. The result is nil if c is nil or no link remains.
func (c *Connection) forFrames(src, dst peer.Name) *Connection {
	if c == nil || c.best().Handle.carries(src, dst) {
		return c
	}
	rest := *c
	rest.Paths = slices.Clone(c.Paths)
	for i, p := range c.Paths {
		if !p.Handle.carries(src, dst) {
			rest.Paths[i].State = paths.Held
		} else if i > c.Best && p.State == paths.Held && p.Kind != paths.TCP {
			rest.Paths[i].State = paths.Down
		}
	}
	rest.Best = paths.Choose(rest.Paths, paths.None).Best
	if rest.Best == paths.None {
		return nil
	}
	rest.Current = rest.Best
	return &rest
}

// A Session is the entry that a session contributes. The zero value contributes nothing.
type Session struct {
	Overlay string
	Link    *Link
	Direct  bool // otherwise the link encrypts frames from end to end, and sends them via the best relay

	OnDemand bool // both ends know that the mesh is sparse
	Refutes  bool // the link has answered a probe since the peer was declared dead
	Tunnel   Path // the kernel tunnel, once it has worked
}

// NoRoutes are the routes until the mesh provides some.
type NoRoutes struct{}

func (NoRoutes) NextHop(peer.Name) (peer.Name, bool)             { return 0, false }
func (NoRoutes) Flood(peer.Name) []peer.Name                     { return nil }
func (NoRoutes) FloodHop(peer.Name, peer.Name) (peer.Name, bool) { return 0, false }
func (NoRoutes) Peers() []peer.Name                              { return nil }
func (NoRoutes) ShortID(peer.Name) (peer.ShortID, bool)          { return 0, false }
func (NoRoutes) Named(peer.ShortID) (peer.Name, bool)            { return 0, false }

// inputs is everything that the tables are derived from. The maps are copied when they change.
type inputs struct {
	Self        peer.Name
	Routes      overlay.Routes
	connections map[peer.Name]*Connection
	sessions    map[peer.Name]Session
	detours     map[peer.Name]Detour
	used        func(peer.Name)         // see [Set.OnUse]; may be nil
	expected    map[peer.Name]time.Time // until when the frames to a restarting peer wait
	ended       map[peer.Name]time.Time // see [Snapshot.JustDisconnected]
}

// A Set holds the tables of all peers. It is safe for concurrent use.
type Set struct {
	changed  func()
	mu       sync.Mutex // serializes writers
	snapshot atomic.Pointer[Snapshot]
	warnings warningLimit
}

// NewSet returns a Set without paths. It calls changed when a choice may have changed, without holding its lock.
func NewSet(self peer.Name, changed func()) *Set {
	s := &Set{changed: changed}
	s.snapshot.Store(newSnapshot(inputs{
		Self: self, Routes: NoRoutes{}, connections: map[peer.Name]*Connection{}, sessions: map[peer.Name]Session{},
		detours: map[peer.Name]Detour{},
	}))
	return s
}

// Load returns the current snapshot. It takes no lock.
func (s *Set) Load() *Snapshot { return s.snapshot.Load() }

// update publishes the inputs as change leaves them. change reports whether a choice may be affected.
func (s *Set) update(change func(*inputs) (notify bool)) {
	s.mu.Lock()
	in := s.Load().inputs
	notify := change(&in)
	s.snapshot.Store(newSnapshot(in))
	s.mu.Unlock()
	if notify {
		s.changed()
	}
}

// SetRoutes replaces the routes.
func (s *Set) SetRoutes(r overlay.Routes) {
	s.update(func(in *inputs) bool {
		in.Routes = r
		return true
	})
	tables := s.Load()
	for name, c := range tables.connections {
		if c.Established && tables.Failed(name) {
			c.Owner.Wake() // the routes lead over the link until its probes fail
		}
	}
}

// SetConnection replaces the entries of the connection to a peer, or removes them if c has no best entry.
// Unless isNew is set, it has no effect if the entries belong to another owner: a connection that has been
// superseded may still report for a moment.
func (s *Set) SetConnection(remote peer.Name, c *Connection, isNew bool) {
	s.update(func(in *inputs) bool {
		old := in.connections[remote]
		if !isNew && (old == nil || old.Owner != c.Owner) {
			return false
		}
		in.connections = maps.Clone(in.connections)
		in.connections[remote] = c
		if c.Best == paths.None {
			delete(in.connections, remote)
			in.noteEnd(remote, old)
		}
		return isNew || c.Best != old.Best || c.Current != old.Current || *c.best() != *old.best() || c.Down() != old.Down() ||
			c.SetsUpKernel != old.SetsUpKernel || c.Lossy != old.Lossy || (c.Filter == nil) != (old.Filter == nil)
	})
}

// SetSession replaces the entry of the session with a peer.
func (s *Set) SetSession(remote peer.Name, entry Session) {
	if entry.Link == nil && entry.Tunnel.Handle == nil {
		entry = Session{}
	}
	if s.Load().sessions[remote] == entry { // only the session itself writes its entry
		return
	}
	s.update(func(in *inputs) bool {
		in.sessions = maps.Clone(in.sessions)
		in.sessions[remote] = entry
		if entry == (Session{}) {
			delete(in.sessions, remote)
		}
		return true
	})
}

// VerifyAll asks all connections to probe their links.
func (s *Set) VerifyAll() {
	for _, c := range s.Load().connections {
		c.Owner.Verify()
	}
}
