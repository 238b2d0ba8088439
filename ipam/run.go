package ipam

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// Run commits changes, sends messages and handles timeouts until ctx is done or the allocator is closed.
// It then commits any remaining changes, fails pending calls with [ErrClosed] and returns nil. Run may be
// called only once.
//
// A failing store does not stop Run. The affected calls return the error, and the commit is
// retried.
func (a *Allocator) Run(ctx context.Context) error {
	if err := a.run.Begin(); err != nil {
		return fmt.Errorf("ipam: %w", err)
	}

	a.stopper.Run(ctx, a.serve)
	return nil
}

func (a *Allocator) serve(ctx context.Context) {
	a.mu.Lock()
	a.running = true
	a.core.start(a.now())
	a.receiveEarly()
	a.unlock()

	var wg sync.WaitGroup
	wg.Go(func() { a.sendLoop(ctx) })
	wg.Go(func() { a.evictLoop(ctx) })
	a.commitLoop(ctx)
	wg.Wait()

	a.ending.Do(a.end)
}

// end commits the remaining changes, and fails the pending calls.
func (a *Allocator) end() {
	a.mu.Lock()
	a.running, a.ended = false, true
	a.mu.Unlock()
	a.flush()
	a.mu.Lock()
	a.core.end()
	a.group.next.finish(ErrClosed) // either the batch is empty, or the last commit has failed
	a.mu.Unlock()
}

func (a *Allocator) commitLoop(ctx context.Context) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	holdDownEnd := time.NewTimer(0) // resumes the waiting calls without waiting for a tick
	defer holdDownEnd.Stop()
	spares := time.NewTimer(0)
	defer spares.Stop()
	slowDonor := time.NewTimer(0) // asks another donor without waiting for a tick
	defer slowDonor.Stop()
	ringChoice := time.NewTimer(0) // chooses between two rings without waiting for a tick
	defer ringChoice.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-holdDownEnd.C:
			a.mu.Lock()
			a.core.endHoldDown(a.now())
			a.mu.Unlock()
		case <-ticker.C:
			a.mu.Lock()
			a.core.tick(a.now())
			a.mu.Unlock()
		case <-spares.C:
			a.mu.Lock()
			a.core.spares.check(a.now())
			a.mu.Unlock()
		case <-slowDonor.C:
			a.mu.Lock()
			a.core.requests.retryAllocs(a.now())
			a.mu.Unlock()
		case <-ringChoice.C:
			a.mu.Lock()
			a.core.merging.switchRing(a.now())
			a.mu.Unlock()
		case <-a.commitWake:
			if a.store != nil {
				gather(a.countChanged)
			}
		}
		a.flush()
		a.mu.Lock()
		if end, ok := a.core.holdDown.End(); ok {
			holdDownEnd.Reset(end.Sub(a.now()))
		}
		if at, ok := a.core.merger.Deadline(); ok {
			ringChoice.Reset(at.Sub(a.now()))
		}
		if at, ok := a.core.spares.next(); ok {
			spares.Reset(at.Sub(a.now()))
		}
		if at, ok := a.core.requests.history.nextSlow(a.now()); ok {
			slowDonor.Reset(at.Sub(a.now()))
		}
		a.mu.Unlock()
	}
}

// countChanged returns the number of addresses that the next commit will store.
func (a *Allocator) countChanged() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.core.dirty.addrs)
}

// flush commits all pending changes. Only after that does it publish the new state, send the queued
// messages and wake the callers, so that nobody relies on a change that a crash could undo.
func (a *Allocator) flush() {
	a.mu.Lock()
	c := a.core
	if !c.dirty.any() && c.out.empty() {
		a.mu.Unlock()
		return
	}
	changed := c.dirty.any()
	change, held := c.change()
	out := c.takeOut()
	v := c.snapshot(a.published.Load())
	a.group.begin()
	a.mu.Unlock()

	var err error
	if changed && a.store != nil {
		err = a.store.Commit(change)
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.noteCommit(err)
	if err != nil {
		c.dirty.merge(held)
		out.add(c.out)
		c.out = out
		a.group.end(fmt.Errorf("%w: %w", ErrStore, err))
		return
	}
	before := a.published.Swap(v)
	a.reportOwners(before.state.Ring)
	a.queueMessages(out, before)
	a.group.end(nil)
}

// reportOwners passes the owners in the published ring to the presence tracker, unless that ring is still
// the given ring. The tracker thus learns that a peer was removed, or that its ranges were reclaimed.
func (a *Allocator) reportOwners(before *ring.Ring) {
	current := a.published.Load().state.Ring
	if a.presence == nil || current == nil || current == before {
		return
	}

	// A peer that has discarded its ring knows nothing about the other peers.
	if owners := current.Owners(); len(owners) > 0 {
		a.presence.SetOwners(a.channel, owners)
	}
}

// noteCommit logs when the store begins to fail, and when it has recovered.
func (a *Allocator) noteCommit(err error) {
	a.commits++
	if (err == nil) != (a.storeErr == nil) {
		if err != nil {
			a.core.log.Error("address store failed", "err", err)
		} else {
			a.core.log.Info("address store recovered")
		}
	}
	a.storeErr = err
}

// queueMessages passes messages to the send loop. before is the snapshot that the commit has
// replaced. The caller holds mu.
func (a *Allocator) queueMessages(out outbox, before *snapshot) {
	if out.empty() {
		return
	}
	a.broadcast(&out, before)
	a.sendQueue.add(out)
	chans.Wake(a.sendWake)
}

// unlock releases mu after a change, and wakes the commit loop if necessary. It returns the batch
// that the caller must wait for before it reports success. The batch is nil if everything has been
// committed, or if the allocator has no store.
func (a *Allocator) unlock() *batch {
	defer a.mu.Unlock()
	b := a.pending()
	if a.store == nil {
		return nil
	}
	return b
}

// pending wakes the commit loop if necessary, and returns the batch that will complete all changes
// so far. It returns nil if they have all been stored and published. The caller holds mu.
func (a *Allocator) pending() *batch {
	if a.core.dirty.any() || !a.core.out.empty() {
		chans.Wake(a.commitWake)
		return a.group.next
	}
	return a.group.committing
}

// expectRun logs a warning if Run is not called soon.
func (a *Allocator) expectRun() { a.run.Expect(a.reportRun) }

// notRun returns ctx's error, with the reason if Run was not called.
func (a *Allocator) notRun(ctx context.Context) error {
	if err := a.run.Check(); err != nil {
		return fmt.Errorf("%w: %w: %w", ErrNotRunning, err, ctx.Err())
	}
	return ctx.Err()
}

// committed waits until b is stored. A nil batch counts as stored.
func (a *Allocator) committed(ctx context.Context, b *batch) error {
	a.expectRun() // even without a store, other peers learn of the change only through Run
	if b == nil {
		return nil
	}
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return a.notRun(ctx)
	}
}

// wait blocks until w is answered. If ctx is done first, it removes w from the queue, and returns
// an error that explains why the call was waiting.
func (a *Allocator) wait(ctx context.Context, w *waiter) error {
	a.expectRun()
	a.awaitAnswer(ctx, w)
	if chans.IsClosed(w.done) {
		return w.err
	}

	missing := a.missingPeers(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	if w.answered && w.err != nil {
		return w.err
	}
	a.core.requests.waiting.remove(w)
	if a.run.Check() != nil {
		return a.notRun(ctx)
	}
	if !a.core.hasRing() && a.core.blocked(overlap) != 0 {
		return fmt.Errorf("%w: %s: %w", ErrNoRing, a.core.reason(overlap), ctx.Err())
	}
	if !a.core.hasRing() {
		return fmt.Errorf("%w: %w", ErrNoRing, missing)
	}
	switch why := a.core.blocked(blocksAllocation); {
	case !w.answered && !w.subnet.IsValid() && w.addr.IsValid():
		return a.core.requests.explainClaim(w, ctx.Err())
	case !w.subnet.IsValid() || w.answered:
		return ctx.Err()
	case why != 0:
		return fmt.Errorf("%w: %v: %w", ErrNotGiving, a.core.reason(why), missing)
	case a.core.isUnverified(w.owner, w.subnet):
		return fmt.Errorf("%w: the owner's previous address has not been verified yet: %w", ErrNotGiving, ctx.Err())
	}
	if len(w.asked) == 0 || w.full || errors.Is(ctx.Err(), context.DeadlineExceeded) { // not if the caller left while a peer was responding
		a.core.requests.noteExhausted(w.subnet, a.now())
	}
	return fmt.Errorf("%w: %w", a.core.requests.exhausted(w.subnet, a.now()), ctx.Err())
}

// sendLoop sends messages until ctx ends.
func (a *Allocator) sendLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.sendWake:
		}
		a.mu.Lock()
		out := a.sendQueue
		a.sendQueue = outbox{}
		a.mu.Unlock()
		a.send(ctx, out)
	}
}

// A sendRound limits the time spent on one outbox, so that a slow peer cannot delay the messages to
// other peers. A peer that has timed out is skipped for the rest of the round. Once the round's
// time is used up, each further message gets only leastWait.
type sendRound struct {
	slow map[peer.Name]error // the peers that have timed out
	left time.Duration       // the remaining time for the whole round
}

// send sends the messages of an outbox. Requests go first, because calls are waiting for them.
func (a *Allocator) send(ctx context.Context, out outbox) {
	rd := &sendRound{slow: make(map[peer.Name]error), left: sendTimeout}
	for _, r := range out.requests {
		a.ask(ctx, r, rd)
	}
	for _, d := range out.denials {
		_ = a.unicast(ctx, d.to, wire.Unicast(wire.TagDenied, a.codec.EncodeRange(d.want)), rd) // the peer repeats its request
	}
	for _, p := range named(out.grantees) {
		_ = a.unicast(ctx, p, wire.Unicast(wire.TagUpdate, a.encodedPatches(out.changed)), rd) // the peer repeats its request
	}
	for _, p := range named(out.updates) {
		_ = a.unicast(ctx, p, wire.Unicast(wire.TagUpdate, a.encoded()), rd) // the state is gossiped as well
	}
	if len(out.queries) == 0 {
		return
	}
	ask := wire.Unicast(wire.TagUpdate, a.codec.EncodeState(wire.State{Now: a.now().Unix()}))
	for _, p := range named(out.queries) {
		if a.unicast(ctx, p, ask, rd) != nil {
			a.mu.Lock()
			a.core.takeover.noAnswer(p, a.now())
			a.mu.Unlock()
		}
	}
}

// ask sends a request to the first peer that accepts it.
func (a *Allocator) ask(ctx context.Context, r request, rd *sendRound) {
	msg := wire.Unicast(wire.TagRequest, a.codec.EncodeRange(r.want))
	for _, p := range r.to {
		err := a.unicast(ctx, p, msg, rd)
		if err == nil {
			return
		}
		if r.claim && ctx.Err() == nil {
			a.mu.Lock()
			a.core.requests.failClaims(p, r.want, err)
			a.mu.Unlock()
		}
	}
}

// unicast sends a message, unless sending to that peer has failed in this round.
func (a *Allocator) unicast(ctx context.Context, to peer.Name, msg []byte, rd *sendRound) error {
	if err := rd.slow[to]; err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, max(rd.left, leastWait))
	defer cancel()
	begun := time.Now()
	err := a.sender.Unicast(ctx, to, msg)
	rd.left -= time.Since(begun)
	if err != nil && ctx.Err() != nil {
		rd.slow[to] = err
	}
	return err
}
