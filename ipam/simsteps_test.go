package ipam_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// sim is one simulation.
type sim struct {
	plan
	*world
	r      *rand.Rand
	owners int
	tries  int
	events *tally
	wrong  string // the first thing that is
	begun  time.Time

	split           bool
	cutAt           time.Time         // since when there is a partition
	cutFor          time.Duration     // with reclaim: for how long
	takenOver       map[int]bool      // by the operator: returns only without its store
	wronglyTaken    map[int]bool      // by the operator, and returns with its store
	downAt          map[int]time.Time // since when it is, or was cut off before
	until           map[int]time.Time // when a peer may return, at the earliest
	removed         map[int]bool      // never returns
	losses          *rand.Rand
	leafRand, disks *rand.Rand
	lostStore       map[peer.Name]bool // peers that have lost their store, and kept their ranges

	promised map[netip.Addr]promise // what was answered, and not given back
	exceptions

	mu          sync.Mutex
	cutRand     *rand.Rand
	proposerCut bool // a peer was just cut off, in the middle of a takeover
	healing     bool // no more of that
	healedAt    time.Time
	answers     []answer
}

func (s *sim) step() {
	i := 1 + s.r.IntN(s.size)
	n := s.nodes[name(i)]
	if n != nil && s.delay > 0 && s.disks.IntN(25) == 0 {
		s.fillDisk(n)
	}
	switch x := s.r.IntN(100); {
	case n == nil:
		if x < 50 && time.Now().After(s.until[i]) {
			s.startAgain(i)
		}
	case x < 55:
		s.allocateSome(n)
	case x < 70:
		s.freeSome(n)
	case x < 80:
		s.claimOne(n)
	case x < 88:
		if s.r.IntN(3) == 0 {
			s.restart(i, n)
			return
		}
		if s.losses.IntN(4) == 0 && s.loseStore(i, n) {
			return
		}
		s.drawDowntime(i, n)
		s.noteDown(i, n)
		s.trace("%v is killed, for ever: %v", n.name, s.removed[i])
		s.kill(n.name)
	case x < 93:
		s.partition()
	case x < 96:
		s.trace("healed")
		s.bus.Heal()
		s.split = false
	default:
		s.takeOverOne(n)
	}
}

// fillDisk makes the store of a peer fail for up to two minutes. No calls are made meanwhile, because the
// checks cannot tell what a failed call has changed.
func (s *sim) fillDisk(n *node) {
	s.wait(21 * time.Second) // the calls in progress end
	s.events.count("a disk is full")
	s.trace("the disk of %v is full", n.name)
	s.stores[n.name].Fail(errors.New("full"))
	s.pass(time.Duration(s.disks.IntN(120)) * time.Second)
	s.stores[n.name].Fail(nil)
	s.wait(6 * time.Second)
}

// noteDown notes that a peer is about to end.
func (s *sim) noteDown(i int, n *node) {
	s.downAt[i] = time.Now()
	if s.split {
		s.downAt[i] = s.cutAt
	}
	s.check()
	if s.unreliable(n.name) {
		s.markUnverified(n.name)
	}
}

// restart ends a peer in good order, in the middle of what it does, and starts it again soon.
func (s *sim) restart(i int, n *node) {
	s.allocateSome(n)
	s.freeSome(n)
	s.pass(time.Duration(s.r.IntN(1000)) * time.Microsecond)
	s.noteDown(i, n)
	s.trace("%v is stopped", n.name)
	s.stop(n.name)
	s.wait(time.Duration(s.r.IntN(3000)) * time.Millisecond)
	s.startAgain(i)
}

// logged receives what peer i logs. When it proposes a reclaim, it may be cut off, and the unreachable peers return.
func (s *sim) logged(i int, r slog.Record) {
	s.events.count(r.Message)
	if r.Message == "address ring replaced by a conflicting ring" {
		s.mu.Lock()
		s.changedOver[name(i)] = true
		s.mu.Unlock()
	}
	if *simTrace {
		text := r.Message
		r.Attrs(func(a slog.Attr) bool { text += " " + a.String(); return true })
		s.trace("%v: %s", name(i), text)
	}
	if r.Message != "reclaim proposed" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cutRand.IntN(2) == 0 && !s.healing {
		time.AfterFunc(time.Microsecond, func() { // after what other goroutines do at this instant
			s.mu.Lock()
			defer s.mu.Unlock()
			s.proposerCut = true
			s.trace("%v is cut off", name(i))
			s.bus.Partition([]peer.Name{name(i)})
		})
	}
}

// wait lets time pass, and looks at what has happened.
func (s *sim) wait(d time.Duration) {
	s.pass(d)
	s.check()
	s.mu.Lock()
	proposerCut := s.proposerCut
	s.proposerCut = false
	s.mu.Unlock()
	if !proposerCut {
		return
	}
	s.split, s.cutAt, s.cutFor = true, time.Now(), time.Duration(s.r.Int64N(int64(s.delay/3)))
	for i := range s.size {
		if s.nodes[name(i+1)] == nil {
			s.startAgain(i + 1)
		}
	}
	for range 10 {
		s.pass(5 * time.Second)
		for _, n := range s.sorted() {
			s.allocateSome(n)
		}
		s.check()
	}
}

// drawDowntime decides how long a peer that is about to be killed stays down: normally, past the reclaim delay, or for ever.
// In the last case it must not take away the majority of the address space. If it takes away the majority of the
// voters, the operator restores that in the end.
func (s *sim) drawDowntime(i int, n *node) {
	if s.delay <= 0 {
		return
	}
	switch x := s.r.IntN(100); {
	case x < 40:
		s.until[i] = time.Now().Add(s.delay + time.Duration(s.r.IntN(180)-30)*time.Second)
	case x < 60 && len(s.removed) == 0 && !s.split && len(n.Status().Entries) > 0:
		if _, share := s.spaceOf(n, n.name); share < 0.4 {
			s.removed[i] = true
		}
	}
}

// age lets more time pass now and then, so that peers are reclaimed, and ends partitions.
func (s *sim) age() {
	if s.delay <= 0 {
		return
	}
	if s.split && time.Since(s.cutAt) > s.cutFor {
		s.trace("healed, after %v", s.cutFor)
		s.bus.Heal()
		s.split = false
		s.wait(15 * time.Second)
	}
	if s.r.IntN(10) == 0 {
		for range s.r.IntN(10) {
			s.wait(20 * time.Second)
		}
	}
}

// startAgain starts a peer that is down, unless it is removed for ever.
func (s *sim) startAgain(i int) {
	if s.nodes[name(i)] != nil || s.removed[i] || s.takenOver[i] && s.bootstrap == grown && (s.split || s.alone()) { // it would make a ring of its own
		return
	}
	if s.takenOver[i] {
		delete(s.stores, name(i))
		delete(s.takenOver, i)
		s.forget(func(made promise) bool { return made.at == name(i) })
	}
	if s.dead(name(i)) {
		s.markUnverified(name(i))
	}
	s.up(i)
}

// alone reports whether no running peer has a ring, but one that is down does.
func (s *sim) alone() bool {
	for _, n := range s.nodes {
		if len(n.Status().Entries) > 0 {
			return false
		}
	}
	for i := range s.size {
		if s.stores[name(i+1)] != nil && !s.takenOver[i+1] && !s.removed[i+1] {
			return true
		}
	}
	return false
}

// inDoubt notes that a peer does not know what it has kept of what it promised.
func (s *sim) markUnverified(p peer.Name) {
	for a, made := range s.promised {
		made.doubt = made.doubt || made.at == p
		s.promised[a] = made
	}
}

// try calls f beside the simulation, for a while. No two calls begin at the same instant, so that their order is not left
// to the scheduler.
func (s *sim) try(f func(ctx context.Context)) {
	ctx := s.within(time.Duration(1+s.r.IntN(20)) * time.Second)
	s.tries++
	time.AfterFunc(time.Duration(s.tries%1000)*time.Microsecond, func() { f(ctx) })
}

func (s *sim) allocateSome(n *node) {
	for range 1 + s.r.IntN(8) {
		s.owners++
		owner := fmt.Sprintf("o%d", s.owners)
		s.try(func(ctx context.Context) {
			p, err := n.Allocate(ctx, owner, netip.Prefix{})
			s.answered(n, owner, p, err)
		})
	}
}

func (s *sim) freeSome(n *node) {
	for _, o := range n.Owners() {
		if s.r.IntN(3) == 0 {
			s.forget(func(made promise) bool { return made.owner == o.Owner })
			s.try(func(ctx context.Context) { s.accept(n.FreeAll(ctx, o.Owner)) })
		}
	}
}

func (s *sim) claimOne(n *node) {
	s.owners++
	owner := fmt.Sprintf("c%d", s.owners)
	p := s.anywhere(s.r)
	s.try(func(ctx context.Context) { s.answered(n, owner, p, n.Claim(ctx, owner, p)) })
}

// partition splits the peers in two. With reclaim, the partition mostly ends before the delay.
func (s *sim) partition() {
	var groups [2][]peer.Name
	for i := range s.size {
		g := s.r.IntN(2)
		groups[g] = append(groups[g], name(i+1))
	}
	s.trace("partition: %v", groups)
	s.bus.Partition(groups[:]...)
	if s.split {
		return
	}
	s.split, s.cutAt = true, time.Now()
	if s.delay > 0 {
		s.cutFor = time.Duration(s.r.Int64N(int64(s.delay / 3)))
		if s.r.IntN(5) == 0 {
			s.cutFor *= 6
		}
	}
}

// takeOverOne has the operator take over a peer that is down for long, one at a time. A hasty operator does not wait until
// all other peers that will return have met.
func (s *sim) takeOverOne(n *node) {
	gone := 0
	for i := range s.size {
		switch {
		case s.nodes[name(i+1)] != nil || s.takenOver[i+1]:
		case gone == 0 && !s.wronglyTaken[i+1]:
			gone = i + 1
		case !s.hasty:
			return
		}
	}
	if gone == 0 || s.split {
		return
	}
	s.wait(2 * time.Minute) // forgotten by the mesh, and what it told has spread
	if s.nodes[n.name] != n || s.split {
		return
	}
	space, share := s.spaceOf(n, name(gone))
	if _, err := n.TakeOver(s.within(time.Minute), name(gone)); err == nil {
		s.tookOver(gone, space, share)
	} else {
		s.accept(err)
	}
	s.wait(2 * time.Minute)
}

// tookOver follows a takeover by the operator. Some of the peers that are taken over return.
func (s *sim) tookOver(gone int, space []span, share float64) {
	back := s.r.IntN(3) == 0 && (s.delay <= 0 || share < 0.4) // otherwise it could reclaim others itself
	if s.hasty || back {
		s.except(space)
	}
	if back {
		s.wronglyTaken[gone] = true
		s.markUnverified(name(gone))
		return
	}
	s.takenOver[gone] = true
	s.forget(func(made promise) bool { return made.at == name(gone) })
}

// accept takes the errors that may come of a call in such times.
func (s *sim) accept(err error) {
	list := []error{
		context.DeadlineExceeded, context.Canceled, ipam.ErrConflict, ipam.ErrClosed, ipam.ErrStore, ipam.ErrNotOwned, ipam.ErrReachable,
	}
	if err != nil && !slices.ContainsFunc(list, func(ok error) bool { return errors.Is(err, ok) }) {
		s.t.Errorf("unexpected: %v", err)
	}
}
