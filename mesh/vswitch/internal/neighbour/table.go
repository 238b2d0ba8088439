package neighbour

import (
	"container/list"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxBindings bounds the table, and maxPerPeer keeps one peer from displacing the bindings of
	// the other peers. A full bridge has 1,023 ports.
	maxBindings = 1 << 16
	maxPerPeer  = 4096

	// maxAge is long because an idle container announces its address only once, and because a stale
	// binding costs no more than one retransmission.
	maxAge = 24 * time.Hour

	// settleTime is how long requests from and for an address are flooded after it has changed hands.
	// While two containers claim an address, both therefore keep hearing the requests.
	settleTime = 30 * time.Second

	// A request that is repeated within retryWindow got no reply. IP stacks retransmit after a
	// second, and use a reply for at least 15 seconds.
	retryWindow = 5 * time.Second
	maxRequests = 8192 // remembered per retryWindow

	// reportInterval is how often an unchanged claim is reported again.
	reportInterval = time.Minute
)

// A Binding is the place of an IP address.
type Binding struct {
	MAC  overlay.MAC
	Peer peer.Name
}

type entry struct {
	Binding
	addr     netip.Addr
	doubtful bool // not used for requests until the address is claimed again
	seen     time.Time
	moved    time.Time
	reported time.Time
	element  *list.Element
}

type request struct {
	source overlay.MAC
	target netip.Addr
}

// Table holds the latest claim for each IP address. The zero value is empty. It is safe for
// concurrent use.
type Table struct {
	mu      sync.Mutex
	entries map[netip.Addr]*entry
	byPeer  map[peer.Name]*list.List // of *entry, least recently seen first

	// The directed requests of the current and the previous retryWindow.
	current, previous map[request]bool
	rotated           time.Time
}

// A Result is the outcome of [Table.Handle].
type Result struct {
	// New is set if the claim is new or has changed. Report is also set once a minute while it is repeated.
	New, Report bool
	// Previous is the binding that the claim has replaced, or zero.
	Previous Binding
	// To is the only station that needs the request. If it is zero, the frame is forwarded as usual.
	To Binding
	// Routine is set for a request that says nothing new about its sender, so that only its target needs it.
	// It is never set unless Handle was asked to direct the request.
	Routine bool
}

// Handle learns from a message that entered the overlay at the given peer. If direct is set and the
// message is a request, it also decides where the request goes.
func (t *Table) Handle(now time.Time, m Message, at peer.Name, direct bool) (r Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, claimed := t.entries[m.Claim], Binding{m.Source, at}
	known := e != nil && e.Binding == claimed
	if r.New = !known; r.New {
		old := e
		if old != nil {
			t.remove(old)
		}
		if e = t.add(m.Claim, claimed); old != nil {
			r.Previous, e.moved = old.Binding, now
		}
	}
	e.seen, e.doubtful = now, m.Indirect
	t.byPeer[at].MoveToBack(e.element)
	if r.Report = now.Sub(e.reported) >= reportInterval; r.Report {
		e.reported = now
	}
	// A request also tells its receivers where the sender is, so the first request from a new place is
	// flooded.
	r.Routine = direct && m.Target.IsValid() && known && e.usable(now)
	if r.Routine {
		r.To = t.direct(now, m)
	}
	return r
}

func (e *entry) usable(now time.Time) bool {
	return e != nil && !e.doubtful && now.Sub(e.moved) >= settleTime
}

// direct returns the binding of a request's target, or zero if the request has to be flooded.
func (t *Table) direct(now time.Time, m Message) Binding {
	target := t.entries[m.Target]
	if !target.usable(now) {
		return Binding{}
	}
	if age := now.Sub(t.rotated); age >= retryWindow {
		if age >= 2*retryWindow {
			t.current = nil
		}
		t.current, t.previous, t.rotated = map[request]bool{}, t.current, now
	}
	key := request{m.Source, m.Target}
	if t.current[key] || t.previous[key] {
		target.doubtful = true
		return Binding{}
	}
	if len(t.current) >= maxRequests {
		return Binding{} // the retransmission would not be recognized
	}
	t.current[key] = true
	return target.Binding
}

// Lookup returns the latest binding of an address, or zero. trusted is false if the binding is too doubtful
// or too young to direct a request.
func (t *Table) Lookup(now time.Time, addr netip.Addr) (b Binding, trusted bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.entries[addr]
	if e == nil {
		return Binding{}, false
	}
	return e.Binding, e.usable(now)
}

func (t *Table) add(addr netip.Addr, b Binding) *entry {
	if t.entries == nil {
		t.entries, t.byPeer = map[netip.Addr]*entry{}, map[peer.Name]*list.List{}
	}
	if l := t.crowded(b.Peer); l != nil {
		t.remove(l.Front().Value.(*entry))
	}
	if t.byPeer[b.Peer] == nil {
		t.byPeer[b.Peer] = list.New()
	}
	e := &entry{Binding: b, addr: addr}
	t.entries[addr], e.element = e, t.byPeer[b.Peer].PushBack(e)
	return e
}

// crowded returns the bindings of the peer that has to make room for a new binding at the given
// peer, or nil if there is room.
func (t *Table) crowded(at peer.Name) *list.List {
	most := t.byPeer[at]
	if most != nil && most.Len() >= maxPerPeer {
		return most
	}
	if len(t.entries) < maxBindings {
		return nil
	}
	// A sample bounds the work if a neighbour invents peer names.
	samples := 16
	for _, l := range t.byPeer {
		if most == nil || l.Len() > most.Len() {
			most = l
		}
		if samples--; samples == 0 {
			break
		}
	}
	return most
}

func (t *Table) remove(e *entry) {
	delete(t.entries, e.addr)
	l := t.byPeer[e.Peer]
	if l.Remove(e.element); l.Len() == 0 {
		delete(t.byPeer, e.Peer)
	}
}

// Each calls f for all bindings, with the table locked.
func (t *Table) Each(f func(netip.Addr, Binding)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for addr, e := range t.entries {
		f(addr, e.Binding)
	}
}

// Expire removes the bindings that have not been claimed for a day.
func (t *Table) Expire(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.byPeer {
		for l.Len() > 0 && now.Sub(l.Front().Value.(*entry).seen) > maxAge {
			t.remove(l.Front().Value.(*entry))
		}
	}
}

// ForgetPeer removes the bindings of a peer.
func (t *Table) ForgetPeer(name peer.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for l := t.byPeer[name]; l != nil && l.Len() > 0; {
		t.remove(l.Front().Value.(*entry))
	}
}

// ForgetIf removes the bindings for which drop returns true.
func (t *Table) ForgetIf(drop func(mac overlay.MAC, at peer.Name) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, e := range t.entries {
		if drop(e.MAC, e.Peer) {
			t.remove(e)
		}
	}
}
