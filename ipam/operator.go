package ipam

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// collectFor is how long a takeover by the operator waits for the rings of other peers.
const collectFor = 3 * time.Second

// maxHandOvers is how often a released peer gives ranges to the same successor. It bounds what peers exchange if all of them
// leave.
const maxHandOvers = 2

// collection gathers current rings before a takeover by the operator, so that we know what the peer gave away before it went.
type collection struct {
	missing map[peer.Name]struct{} // peers that have not answered
	silent  map[peer.Name]struct{} // peers that will not
	until   time.Time
	done    chan struct{} // closed when none is missing, or until has passed
}

// collectRings asks other peers for their rings, or joins the collection that is under way.
func (c *core) collectRings(others []peer.Name, now time.Time) <-chan struct{} {
	if c.collection != nil {
		return c.collection.done
	}
	s := &collection{
		missing: make(map[peer.Name]struct{}), silent: make(map[peer.Name]struct{}),
		until: now.Add(collectFor), done: make(chan struct{}),
	}
	for _, p := range others {
		s.missing[p] = struct{}{}
	}
	c.collection = s
	c.out.queryAll(others)
	c.checkCollection(now)
	return s.done
}

// collected notes that p has sent its ring.
func (c *core) collected(p peer.Name, now time.Time) {
	if c.collection != nil {
		delete(c.collection.missing, p)
		c.checkCollection(now)
	}
}

// noAnswer notes that p cannot be asked for its ring, or has left the mesh.
func (c *core) noAnswer(p peer.Name, now time.Time) {
	if s := c.collection; s != nil {
		if _, missing := s.missing[p]; missing {
			s.silent[p] = struct{}{}
		}
		c.collected(p, now)
	}
}

// checkCollection ends the collection if it is complete or too old.
func (c *core) checkCollection(now time.Time) {
	s := c.collection
	if s == nil || len(s.missing) > 0 && now.Before(s.until) {
		return
	}
	maps.Copy(s.silent, s.missing)
	if len(s.silent) > 0 {
		c.log.Warn("some peers did not send their ring before the takeover; ranges that the dead peer granted to them may be lost",
			"peers", c.names(named(s.silent)))
	}
	close(s.done)
	c.collection = nil
}

// takeOver gives us all ranges of a peer that is gone for good, and returns how many addresses became free.
func (c *core) takeOver(gone peer.Name, reachable []peer.Name, now time.Time) (uint64, error) {
	if gone == c.self || !c.hasRing() {
		return 0, nil
	}
	if c.released {
		return 0, fmt.Errorf("ipam: take over %s: %w", c.name(gone), ErrReleased)
	}
	if c.members.Reachable(gone) {
		return 0, fmt.Errorf("ipam: take over %s: %w", c.name(gone), ErrReachable)
	}
	before := c.free.Len()
	won := c.winDisputes(gone, func(v uint32) uint32 { return max(v, v+ring.DisputeStep) }) // v if the latter wraps
	next, moved := c.ring.Transfer(gone, c.self)
	if len(moved) == 0 && !won {
		return 0, nil
	}
	c.changeRing(next)
	n := c.free.Len().Sub(before).Uint64()
	c.forgetNicknames()
	c.out.broadcast = true
	c.log.Info("address ranges taken over", "peer", gone, "addresses", n)
	c.holdDown.BeginBrief(reachable, now)
	c.retry(now)
	return n, nil
}

// release gives all our ranges to another peer, drops all allocations, and fails the calls that wait.
func (c *core) release(reachable []peer.Name) {
	if c.released {
		return
	}
	c.released = true
	c.reclaimer.Withdraw()
	c.waiting.fail(fmt.Errorf("ipam: %w", ErrReleased))
	c.voting, c.elector = false, nil
	c.disputes = nil
	c.merger.Forget()
	c.dirty.state = true
	if to := c.successor(reachable); to != 0 && c.liveness.MayPass(c.view()) {
		c.handOver(to)
	}
	c.clear()
}

// passOn gives away the ranges that we have got after our release, from peers that had not heard of it: they were leaving as
// well, answered an earlier request, or made the first ring.
func (c *core) passOn(in *ring.Ring) {
	res, err := c.ring.Merge(in, c.self, c.used)
	if err != nil || len(addr.Subtract(res.Ring.Owned(c.self), c.ring.Owned(c.self))) == 0 {
		return
	}
	c.changeRing(res.Ring)
	if to := c.successor(c.members.Names()); to != 0 {
		c.handOver(to)
	}
}

// handOver gives all our ranges to a peer; if that does not support epochs, only those that were never reclaimed: see donation.
func (c *core) handOver(to peer.Name) {
	if c.successors == nil {
		c.successors = make(map[peer.Name]int)
	}
	c.successors[to]++
	give := c.ring.Transfer
	if !c.supportsEpochs(to) {
		give = c.ring.TransferUnreclaimed
	}
	next, moved := give(c.self, to)
	c.changeRing(next)
	c.out.broadcast = true
	c.out.update(to)
	if len(moved) > 0 {
		c.log.Info("address ranges released", "peer", c.name(to))
	}
	if rest := c.ring.Owned(c.self); len(rest) > 0 {
		c.log.Warn("reclaimed address ranges not released: the successor runs Weave Net; take them over from another peer",
			"ranges", len(rest))
	}
}

// successor chooses the peer that gets our ranges (section 1.8): of the reachable peers, first those that own ranges, then any;
// then the unreachable ones. If some ranges were reclaimed, the peers that support epochs come first among these. A peer that
// was chosen before comes after the others: it may be leaving as well. Among equals [core.burden] decides.
func (c *core) successor(reachable []peer.Name) peer.Name {
	var list []peer.Name
	for _, t := range c.ring.Tokens {
		list = append(list, t.Peer)
	}
	list = append(list, slices.Sorted(maps.Keys(c.nicknames))...)
	list = slices.DeleteFunc(list, func(p peer.Name) bool { return p == c.self || c.successors[p] == maxHandOvers })
	if len(list) == 0 {
		return 0
	}
	reclaimed := slices.ContainsFunc(c.ring.Tokens, func(t ring.Token) bool { return t.Peer == c.self && t.Reclaimed() })
	burden := c.burden(list)
	return slices.MinFunc(list, func(p, q peer.Name) int { // the first of the best
		return cmp.Or(trueFirst(slices.Contains(reachable, p), slices.Contains(reachable, q)),
			trueFirst(reclaimed && c.supportsEpochs(p), reclaimed && c.supportsEpochs(q)),
			cmp.Compare(c.successors[p], c.successors[q]), cmp.Compare(burden[p], burden[q]))
	})
}

// burden tells which peers should get further ranges: those with a low value. If all peers that leave chose the same successor, it would own
// the majority after a while, and nothing could be reclaimed without it. So it is the share of a peer times a random number. Programs come
// last, which may end soon.
func (c *core) burden(list []peer.Name) map[peer.Name]float64 {
	owned, out := c.estates(), make(map[peer.Name]float64, len(list))
	for _, p := range list {
		if out[p] = owned[p].share * c.rand.Float64(); !owned[p].isHost {
			out[p] = 1
		}
	}
	return out
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// find returns the peer that text names, by its nickname or else by its name; ok is false if we know none.
func (c *core) find(text string) (name peer.Name, ok bool, err error) {
	var found []peer.Name
	for n, nick := range c.nicknames {
		if nick == text {
			found = append(found, n)
		}
	}
	if len(found) > 1 {
		slices.Sort(found)
		return 0, false, fmt.Errorf("ipam: %w %q: %v; use the peer's name", ErrAmbiguous, text, found)
	}
	if len(found) == 1 {
		return found[0], true, nil
	}
	if n, err := peer.Parse(text); err == nil {
		return n, slices.Contains(c.ring.Owners(), n) || c.disputes.HasRival(n), nil
	}
	return 0, false, nil
}
