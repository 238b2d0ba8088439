package ipam_test

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// promise is an answer that owner has an address, at a peer.
type promise struct {
	owner string
	at    peer.Name
	doubt bool // at has returned after its ranges may have been reclaimed, and has not verified the address yet
}

// answer is a promise that was just made.
type answer struct {
	promise
	addr netip.Addr
}

// answered notes the result of a call.
func (s *sim) answered(n *node, owner string, p netip.Prefix, err error) {
	s.accept(err)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answers = append(s.answers, answer{promise{owner: owner, at: n.name}, p.Addr()})
}

// forget drops the promises for which drop says so.
func (s *sim) forget(drop func(promise) bool) {
	s.collect()
	maps.DeleteFunc(s.promised, func(_ netip.Addr, made promise) bool { return drop(made) })
}

// dead reports whether a peer is down for so long that its ranges may be reclaimed.
func (s *sim) dead(p peer.Name) bool {
	at, down := s.downAt[int(p-name(0))]
	return s.delay > 0 && down && time.Since(at) >= s.delay
}

// unreliable reports whether a peer says that its ranges may have been reclaimed.
func (s *sim) unreliable(p peer.Name) bool {
	n := s.nodes[p]
	if n == nil {
		return false
	}
	st := n.Status()
	return st.CutOff || st.Fenced || len(st.InDoubt) > 0
}

// lostAddr reports whether a peer says that it has lost the address.
func (s *sim) lostAddr(made promise, a netip.Addr) bool {
	n := s.nodes[made.at]
	return n != nil && slices.ContainsFunc(n.Status().Lost, func(h ipam.Holding) bool { return h.Owner == made.owner && h.Addr.Addr() == a })
}

// fail notes the first failure.
func (s *sim) fail(format string, args ...any) {
	if s.wrong == "" {
		s.trace("wrong%s", s.summary())
		s.wrong = fmt.Sprintf(format, args...)
	}
}

// trace logs a step, for a replay of a simulation.
func (s *sim) trace(format string, args ...any) {
	if *simTrace {
		s.t.Logf("%v %s", time.Since(s.begun), fmt.Sprintf(format, args...))
	}
}

// collect checks new answers: no other owner may have got the same address.
func (s *sim) collect() {
	s.noteRings()
	s.mu.Lock()
	list := s.answers
	s.answers = nil
	s.mu.Unlock()
	for _, x := range list {
		s.trace("%v has answered: %v for %s", x.at, x.addr, x.owner)
		old, twice := s.promised[x.addr]
		other := old.owner != x.owner || old.at != x.at
		if twice && other && !s.excepted(x.addr, x.at, old.at) && !old.doubt && !s.dead(old.at) && !s.unreliable(old.at) && !s.unreliable(x.at) && !s.lostAddr(old, x.addr) {
			s.fail("%v was promised to %v and to %v", x.addr, old, x.promise)
		}
		s.promised[x.addr] = x.promise
	}
}

// check looks whether an address is held twice, by peers that are sure of what they have, and whether all peers that are
// up know what they promised.
func (s *sim) check() {
	s.collect()
	sure := make(map[peer.Name]*node)
	lost := make(map[promise]netip.Addr)
	held := make(map[promise]netip.Addr)
	for _, n := range s.sorted() {
		st := n.Status()
		if st.DuplicateName && s.store == nil && !s.lostStore[n.name] { // a peer without its store gets the ring back from others
			s.fail("%v reports a duplicate name", n.name)
		}
		if st.CutOff || st.Fenced || len(st.InDoubt) > 0 {
			continue
		}
		sure[n.name] = n
		for _, h := range st.Lost {
			lost[promise{owner: h.Owner, at: n.name}] = h.Addr.Addr()
		}
		for _, o := range n.Owners() {
			held[promise{owner: o.Owner, at: n.name}] = o.Addrs[0].Addr()
		}
	}
	if double := s.double(func(n *node) bool { return sure[n.name] != nil }, s.excepted); double != "" {
		s.fail("%s", double)
	}
	for a, made := range s.promised {
		if sure[made.at] == nil {
			continue
		}
		made.doubt = false
		if a == lost[made] {
			delete(s.promised, a)
			continue
		}
		if a != held[made] {
			s.fail("%v was promised to %v, who has %v", a, made, held[made])
		}
		s.promised[a] = made
	}
}

// freeDuplicates frees addresses that were allocated twice before rings merged, as an operator would.
func (s *sim) freeDuplicates() {
	for _, n := range s.sorted() {
		for _, x := range n.Status().Strays {
			if x.Denied && s.excepted(x.Addr, n.name, x.Peer) {
				s.forget(func(made promise) bool { return made.owner == x.Owner })
				s.accept(n.FreeAll(s.within(time.Second), x.Owner))
			}
		}
	}
}

// restoreMajority applies the remedy for a lost majority, if a peer has really gone for good.
func (s *sim) restoreMajority() {
	n := s.sorted()[0]
	if len(s.removed) == 0 || time.Since(s.healedAt) < s.delay || !n.Status().MajorityLost {
		return
	}
	s.events.count("the majority is restored")
	_, err := n.TakeOverUnreachable(s.within(time.Minute))
	s.accept(err)
}

// heal ends all trouble and looks at what is left.
func (s *sim) heal() {
	s.mu.Lock()
	s.healing, s.healedAt = true, time.Now()
	s.mu.Unlock()
	s.wait(time.Millisecond)
	s.trace("the end: all is healed")
	s.bus.Heal()
	s.split = false
	for _, emptied := range []bool{false, true} { // peers with a store first
		for i := range s.size {
			if s.nodes[name(i+1)] == nil && s.takenOver[i+1] == emptied {
				s.startAgain(i + 1)
			}
		}
		s.wait(time.Second)
	}
	s.try(func(ctx context.Context) { s.accept(s.sorted()[0].Prime(ctx)) })
	deadline := time.Now().Add(10*time.Minute + 3*max(s.delay, 0))
	for s.unsettled() != "" && time.Now().Before(deadline) {
		s.pass(5 * time.Second)
		s.check()
		s.freeDuplicates()
		s.restoreMajority()
	}
	if what := s.unsettled(); what != "" {
		s.fail("not healed: %s", what)
		return
	}
	s.pass(3 * time.Minute)
	s.check()
	s.requireOneRing()
	s.awaitOneDigest()
	if s.wide() {
		s.takeSome()
		return
	}
	s.takeAll()
}

// awaitOneDigest checks that a healed cluster stops exchanging whole states.
func (s *sim) awaitOneDigest() {
	deadline := time.Now().Add(15 * time.Minute)
	for {
		byDigest := map[string][]peer.Name{}
		for _, n := range s.sorted() {
			digest := string(n.Receiver().State().(gossip.DigestData).Digest())
			byDigest[digest] = append(byDigest[digest], n.name)
		}
		if len(byDigest) == 1 && byDigest[""] == nil {
			return
		}

		if time.Now().After(deadline) {
			s.fail("the digests differ or are empty: %x%s", byDigest, s.summary())
			return
		}
		s.pass(10 * time.Second)
	}
}

// unsettled describes what is not repaired yet: all addresses should be in use or free, and no peer report a problem.
func (s *sim) unsettled() string {
	for _, n := range s.sorted() {
		st := n.Status()
		if len(st.Disputes) > 0 || len(st.Faults) > 0 || st.Fenced || st.CutOff || len(st.Reclaiming) > 0 || len(st.Strays) > 0 {
			return s.summary()
		}
	}
	if what := s.missing(); what != "" {
		return what + ": " + s.summary()
	}
	return ""
}

// summary describes the state of the first peers.
func (s *sim) summary() (text string) {
	for i, n := range s.sorted() {
		if i == 7 {
			return text + "\n..."
		}
		st := n.Status()
		text += fmt.Sprintf("\n%v: %s, %d in use, %d free, fenced %v, reclaiming %v, strays %v, in doubt %d, lost %v", n.name, st.State,
			st.ActiveIPs, st.FreeIPs, st.Fenced, st.Reclaiming, st.Strays, len(st.InDoubt), st.Lost)
		for _, p := range st.Peers {
			text += fmt.Sprintf("; %v %v has %d", p.Peer, p.Reachable, p.IPs)
		}
		for _, d := range st.Disputes {
			text += fmt.Sprintf("; %s about %v", d.Reason, d.Ranges)
		}
	}
	return text
}

// takeAll has one peer ask for every address that is left, within a bounded time; the first and the last of the range are
// not given out.
func (s *sim) takeAll() {
	inUse := 0
	for _, n := range s.sorted() {
		hosts := 0
		for _, o := range n.Owners() {
			for _, p := range o.Addrs {
				if p.Addr() != s.universe.Addr() && s.universe.Contains(p.Addr().Next()) {
					hosts++
				}
			}
		}
		inUse += hosts
	}
	n := s.sorted()[s.r.IntN(len(s.nodes))]
	ctx := s.within(20 * time.Minute)
	left := 1<<s.hostBits() - 2 - inUse
	for i := range left {
		if _, err := n.Allocate(ctx, fmt.Sprintf("last%d", i), netip.Prefix{}); err != nil {
			s.fail("%v cannot get the last %d addresses: %v%s", n.name, left-i, err, s.summary())
			return
		}
	}
	s.pass(time.Minute)
	s.requireNoDouble()
}
