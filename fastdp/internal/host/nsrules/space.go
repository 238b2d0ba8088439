package nsrules

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// desired is the wanted state of a namespace. It is not modified after Set has built it.
type desired struct {
	paths        []string // at least one; some may lead elsewhere by now
	listed       bool
	keepExit     bool // the namespace is not listed, and had an exit gateway when it last was
	keepServices bool // see Client.KeepServices
	services     Services
	routing      routing
}

func (d desired) empty() bool { return d.services.Len()+len(d.routing.routes) == 0 }

// features returns what the kernel must support for the state.
func (d desired) features() (list []prereq.Feature) {
	if d.services.Len() > 0 {
		list = append(list, prereq.Services)
	}
	if len(d.routing.routes) > 0 {
		list = append(list, prereq.Routes)
	}
	if slices.ContainsFunc(d.routing.routes, func(r Route) bool { return r.Prefix.Addr().Is6() }) {
		list = append(list, prereq.Routing6)
	}
	return list
}

func (d desired) equal(other desired) bool {
	return d.listed == other.listed && d.keepServices == other.keepServices && slices.Equal(d.paths, other.paths) &&
		d.services.Equal(other.services) && d.routing.equal(other.routing)
}

// space is the state of one namespace. Engine.mu guards all fields except kernel and history, which belong to the running
// update and the running review.
type space struct {
	id        namespace.Identity
	want      desired
	forgotten bool // want may describe an earlier namespace with this identity
	reverted  bool // see Engine.Revert

	// At most one update runs and one waits, so changes are coalesced.
	running, next *update
	changed       bool   // want has changed since the last update began
	verify        bool   // the next update compares the namespace with the kernel's state
	reset         bool   // the next update discards kernel first
	announced     uint32 // the latest generation in which one of our tables has changed, since the last update began
	kernel        kernelState
	needed        chan struct{} // not nil while the first update is to wait for its turn; see awaitTurn
	slow          chan struct{} // closed when an update takes longer than slowUpdate; replaced after a quick update

	// The results of the last update.
	err      error
	retry    time.Time
	pause    backoff.Delay
	verified time.Time
	nsid     int // by which notifications refer to the namespace, or -1
	shadows  []Conflict
	rules    translation

	pacers    [causes]pacer
	stale     staleFlows // waits for the next review
	reviewing bool
	reviewErr error
	history   listHistory
}

// isDue reports whether the namespace has rules that have not been compared with the kernel's state for a while.
func (s *space) isDue() bool {
	return s.err == nil && !s.want.empty() && time.Since(s.verified) > verifyInterval
}

// An update is one attempt to bring a namespace into its wanted state.
type update struct {
	done chan struct{}
	err  error // valid when done is closed
}

// wait waits for an update, which may be nil.
func (u *update) wait(ctx context.Context) error {
	if u == nil {
		return nil
	}
	select {
	case <-u.done:
		return u.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// pending returns the update that applies the current state of s, or nil. The caller must hold e.mu.
func (e *Engine) pending(s *space) *update {
	if s == nil {
		return nil
	}
	s.hurry()
	if s.err != nil && s.running == nil {
		e.schedule(s)
	}
	if s.next != nil {
		return s.next
	}
	return s.running
}

// schedule makes sure that an update of s starts after this call. The caller must hold e.mu.
func (e *Engine) schedule(s *space) {
	if e.closed || s.next != nil || e.spaces[s.id] != s {
		return
	}
	s.next = &update{done: make(chan struct{})}
	if s.running == nil {
		e.goroutines.Go(func() { e.work(s) })
	}
}

// work runs the updates of a namespace until no update is waiting.
func (e *Engine) work(s *space) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for s.next != nil {
		s.running, s.next = s.next, nil
		endTurn := e.awaitTurn(s)
		if !s.forgotten {
			s.running.err = e.update(s)
		}
		endTurn()
		close(s.running.done)
	}
	s.running = nil
	e.prune(s)
}

// prune deletes a namespace for which nothing is left to do. The caller must hold e.mu.
func (e *Engine) prune(s *space) {
	if e.spaces[s.id] == s && !s.want.listed && s.err == nil && s.running == nil && s.next == nil && !s.reviewing {
		delete(e.spaces, s.id)
		e.unindex(s)
	}
}

// errReplaced means that a new namespace has the identity of its predecessor.
var errReplaced = errors.New("the namespace was replaced")

// update updates a namespace and records the results. The caller must hold e.mu, which update releases meanwhile.
func (e *Engine) update(s *space) error {
	if s.reset {
		s.kernel = newKernelState()
	}
	want, k := s.want, &s.kernel
	verify := s.verify || s.reset || s.err != nil || s.announced > k.generation // our own transactions are announced too
	changed := s.changed
	s.announced, s.changed = 0, false
	if !verify && !changed {
		return nil
	}
	want.keepExit = want.keepExit && !(s.reverted && k.examined && !k.foundExit)
	s.verify, s.reset = false, false
	if verify {
		s.verified = time.Now()
	}
	e.mu.Unlock()
	var stale staleFlows
	e.updates <- struct{}{}
	stopwatch := time.AfterFunc(cmp.Or(e.patience, slowUpdate), func() { e.markSlow(s) })
	err := e.enter(s.id, want.paths, func(ns *namespace.Handle) (err error) {
		if err = k.recognize(ns, s.id, verify); err == nil {
			stale, err = k.update(ns, want, verify)
			err = e.explainer.Explain(err, want.features()...)
		}
		return err
	})
	<-e.updates
	quick := stopwatch.Stop()
	e.mu.Lock()

	if quick && s.isSlow() {
		s.slow = make(chan struct{})
	}
	if errors.Is(err, errReplaced) { // only the next Set can tell whether the new namespace is a client
		s.forgotten, err = s.forgotten || !s.reset, nil
	}
	s.err, s.shadows, s.rules = err, k.routes.shadows, k.rules
	e.setNSID(s, k.nsid)
	s.stale.add(stale)
	e.scheduleReview(s)
	if err == nil {
		s.pause.Reset()
		return nil
	}
	delay := s.pause.Next()
	s.retry = time.Now().Add(delay)
	if e.watching { // only Run retries, or an abandoned Engine would retry forever
		e.after(delay, &s.pacers[failure], func() { e.schedule(s) })
	}
	return err
}

func (s *space) isSlow() bool {
	select {
	case <-s.slow:
		return true
	default:
		return false
	}
}

func (e *Engine) markSlow(s *space) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !s.isSlow() {
		close(s.slow)
	}
}

// enter opens a namespace by its first valid path, and calls f. It does nothing if all paths are outdated.
func (e *Engine) enter(id namespace.Identity, paths []string, f func(*namespace.Handle) error) error {
	for _, path := range paths {
		ns, err := e.open(namespace.Ref{Path: path, Identity: id})
		if errors.Is(err, namespace.ErrNotFound) {
			continue
		}
		if err == nil {
			err = f(ns)
			_ = ns.Close()
		}
		if err != nil && namespace.Inode(path) == id.Inode { // a container that is exiting causes errors
			return fmt.Errorf("balancer: namespace %s: %w", path, err)
		}
		break
	}
	return nil
}
