// Package nsrules keeps the rules and routes inside the network namespaces of workloads: the translation of
// virtual addresses, the routes to gateways, and the redirection of DNS queries to an exit gateway. It is the
// engine behind package balancer, which describes those rules, and behind package node.
//
// Each namespace is updated by its own goroutine, and has its own fault and retry time. A namespace that is
// slow, broken or hostile therefore delays only the callers that wait for that namespace.
package nsrules

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

const (
	// maxUpdates limits the threads that are inside namespaces. It is high, to hide the RCU grace period for
	// which the kernel makes each transaction wait.
	maxUpdates = 64
	// maxDumps limits the concurrent dumps of conntrack tables, each of which takes milliseconds of CPU time.
	maxDumps = 4
	// verifyInterval is how often Set and Update compare a namespace with its wanted state, if Run gets no
	// notifications from that namespace.
	verifyInterval = 5 * time.Second
	// sweepInterval limits the cost of idle namespaces, however many there are. A verification takes about 1 ms.
	sweepInterval = 2 * time.Second
	// firstRetry is the delay after a failed update. It doubles with each failure, up to verifyInterval.
	firstRetry = 100 * time.Millisecond
	// slowUpdate is the duration beyond which Settle ignores a namespace. An update usually takes a few milliseconds,
	// but the first one loads kernel modules, which can take seconds on a busy host.
	slowUpdate = 5 * time.Second
)

// A Client lists the services and routes of one interface. balancer.Client documents the fields.
type Client struct {
	Namespace namespace.Ref
	Services  Services
	Routes    []Route
	LAN       []netip.Prefix
	// KeepServices leaves the table of a previous run alone, because the services are not known yet.
	KeepServices bool
}

// An Engine keeps the rules of namespaces up to date. It holds no file descriptor or socket of a namespace between
// updates, because that would keep the namespace alive. The zero value is ready to use, and is safe for
// concurrent use.
type Engine struct {
	// TakeTurns makes the namespaces that are listed before Run wait for Run, and then get their first updates one
	// at a time. A namespace is updated at once if it changes again, or if a caller waits for it. Set TakeTurns before
	// the first call.
	TakeTurns bool

	open      func(namespace.Ref) (*namespace.Handle, error)
	patience  time.Duration // zero means slowUpdate
	explainer prereq.Explainer

	mu               sync.Mutex
	spaces           map[namespace.Identity]*space
	byNSID           map[int]map[*space]bool // the kernel reuses an ID as soon as its namespace is gone
	watching, closed bool
	stop             chan struct{} // closed by Close
	updates, dumps   chan struct{} // semaphores
	turn             chan struct{} // has an element while a first update may begin; see awaitTurn
	goroutines       sync.WaitGroup
}

// lock locks e.mu, and initializes a zero Engine.
func (e *Engine) lock() {
	e.mu.Lock()
	if e.spaces != nil {
		return
	}
	e.spaces, e.byNSID, e.stop = map[namespace.Identity]*space{}, map[int]map[*space]bool{}, make(chan struct{})
	e.updates, e.dumps = make(chan struct{}, maxUpdates), make(chan struct{}, maxDumps)
	e.turn = make(chan struct{}, 1)
	if e.open == nil {
		e.open = namespace.Ref.Open
	}
}

// Set replaces the list of clients, and starts to update the namespaces that have changed. It does not wait for
// the updates. Clients with the same namespace are combined.
//
// A namespace that is no longer listed loses its rules, but keeps its routes if it had an exit gateway. Without Run,
// call Set every few seconds too, to find damage.
func (e *Engine) Set(clients []Client) {
	wanted := combine(clients)
	e.lock()
	defer e.mu.Unlock()
	for id := range e.spaces {
		if !wanted[id].listed {
			e.set(id, desired{})
		}
	}
	for id, want := range wanted {
		e.set(id, want)
	}
}

// Update is like Set for the clients in one namespace, and leaves the other namespaces alone.
func (e *Engine) Update(id namespace.Identity, clients []Client) {
	want := combine(clients)[id]
	e.lock()
	defer e.mu.Unlock()
	e.set(id, want)
}

// set replaces the wanted state of a namespace. The caller must hold e.mu.
func (e *Engine) set(id namespace.Identity, want desired) {
	s, known := e.spaces[id]
	switch {
	case s == nil && !want.listed:
		return
	case s == nil:
		s = &space{id: id, forgotten: true, slow: make(chan struct{}), pause: backoff.Delay{Min: firstRetry, Max: verifyInterval}}
		if e.TakeTurns && !e.watching {
			s.needed = make(chan struct{})
		}
		e.spaces[id] = s
		e.setNSID(s, -1)
	case !want.listed:
		want = desired{paths: s.want.paths, keepExit: s.want.keepExit || s.want.routing.usesExit()}
	}
	changed := s.forgotten || !want.equal(s.want)
	s.want, s.changed, s.reset, s.forgotten = want, s.changed || changed, s.reset || s.forgotten, false
	switch {
	case changed, s.err != nil && !time.Now().Before(s.retry):
		if known {
			s.hurry()
		}
		e.schedule(s)
	case s.isDue() && (!e.watching || s.nsid < 0):
		s.verify = true
		e.schedule(s)
	}
}

func combine(clients []Client) map[namespace.Identity]desired {
	all := map[namespace.Identity]desired{}
	for _, c := range clients {
		d := all[c.Namespace.Identity]
		d.listed = true
		if !slices.Contains(d.paths, c.Namespace.Path) {
			d.paths = append(d.paths, c.Namespace.Path)
		}
		d.keepServices = d.keepServices || c.KeepServices
		d.services = d.services.Union(c.Services)
		d.routing.add(c)
		all[c.Namespace.Identity] = d
	}
	return all
}

// Forget makes the next Set or Update compare a namespace with the kernel's state, and suspends the updates of the namespace
// until then. Call it when a workload is attached, because the identity may not be unique.
func (e *Engine) Forget(id namespace.Identity) {
	e.lock()
	defer e.mu.Unlock()
	if s := e.spaces[id]; s != nil {
		s.forgotten, s.reverted = true, false
	}
}

// Revert records that the attachment of a namespace's client has failed. When the namespace is no
// longer listed, its routes to an exit gateway are then removed too, unless it had such routes
// before it was listed.
func (e *Engine) Revert(id namespace.Identity) {
	e.lock()
	defer e.mu.Unlock()
	if s := e.spaces[id]; s != nil {
		s.reverted = true
	}
}

// Wait waits until the earlier calls of Set have taken effect in a namespace, and returns the error of the
// update. If the last update has failed, Wait tries again at once. It returns nil if the namespace is gone.
func (e *Engine) Wait(ctx context.Context, id namespace.Identity) error {
	e.lock()
	u := e.pending(e.spaces[id])
	e.mu.Unlock()
	return u.wait(ctx)
}

// WaitAll is like Wait for all namespaces, and returns one of the errors.
func (e *Engine) WaitAll(ctx context.Context) (err error) {
	e.lock()
	var list []*update
	for _, s := range e.spaces {
		list = append(list, e.pending(s))
	}
	e.mu.Unlock()
	for _, u := range list {
		if failed := u.wait(ctx); err == nil {
			err = failed
		}
	}
	return err
}

// Settle is like Wait for several namespaces, but skips any namespace whose last update failed, or
// whose last or current update is slow.
func (e *Engine) Settle(ids ...namespace.Identity) {
	type awaited struct{ done, slow <-chan struct{} }
	var list []awaited
	e.lock()
	for _, id := range ids {
		if s := e.spaces[id]; s != nil && cmp.Or(s.next, s.running) != nil && s.err == nil {
			s.hurry()
			list = append(list, awaited{cmp.Or(s.next, s.running).done, s.slow})
		}
	}
	e.mu.Unlock()
	for _, a := range list {
		select {
		case <-a.done:
		case <-a.slow:
		}
	}
}

// Status describes a namespace that has a fault or a conflict.
type Status struct {
	Namespace namespace.Ref
	Err       error // of the last update, or of the last review of the conntrack table
	Conflicts []Conflict
}

// Status returns the namespaces that have a fault or a conflict, in the order of their paths.
func (e *Engine) Status() (list []Status) {
	e.lock()
	defer e.mu.Unlock()
	for id, s := range e.spaces {
		st := Status{namespace.Ref{Path: s.want.paths[0], Identity: id}, s.err, slices.Concat(s.want.routing.conflicts, s.shadows)}
		if st.Err == nil {
			st.Err = s.reviewErr
		}
		if st.Err != nil || len(st.Conflicts) > 0 {
			list = append(list, st)
		}
	}
	slices.SortFunc(list, func(a, b Status) int { return strings.Compare(a.Namespace.Path, b.Namespace.Path) })
	return list
}

// Close waits for the updates that Set has started, and starts no more. The rules stay in the kernel. Close drops
// the pending reviews of conntrack tables, because the next Engine reviews every namespace.
func (e *Engine) Close() error {
	e.lock()
	if !e.closed {
		e.closed = true
		close(e.stop)
	}
	e.mu.Unlock()
	e.goroutines.Wait()
	return nil
}
