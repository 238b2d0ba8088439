package ipam

import (
	"cmp"
	"hash/fnv"
	"maps"
	"math/bits"
	"net/netip"
	"slices"
	"sort"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// A subnet is at risk if the loss of one peer would leave less than an eighth of its free addresses,
	// and fewer than enoughSpares. A donation usually takes a quarter or a half, so one donation ends the
	// risk, and many allocations are needed to bring it back.
	spareShare, enoughSpares = 8, 1024
	// volunteers is how many hosts ask for spare addresses at once. With two, a subnet ends up on three
	// hosts, and nothing has to move when one of them restarts or fails.
	volunteers = 2
	// volunteerDelay is the time for a donation to reach all peers. If the subnet is still at risk after
	// that, the hosts whose turn it was do not take part, and twice as many hosts ask.
	volunteerDelay = 2 * time.Second
	// absenceGrace is how long the addresses of an unreachable peer still count. It covers the restart
	// of that peer, and the time after our own start during which the topology is incomplete.
	absenceGrace = 30 * time.Second
	// checkInterval is the least time between two checks, each of which reads the whole ring.
	checkInterval = 250 * time.Millisecond
	// firstDelay lets both volunteers see the risk before one of them ends it. It also keeps a new host from
	// getting two ranges, because its first allocation may be asking for a range already.
	firstDelay = 2 * checkInterval
)

// spares keeps the free addresses of every subnet on more than one host. Only the owner of a range can
// give it away, so this has to happen before the owner fails.
//
// A host that finds a subnet at risk sends an ordinary request for a range to the peer with the most free
// addresses there. Even Weave Net can answer that request, and peers that do not ask never get spare addresses.
// Checks run only after the ring, the subnets or the reachable owners have changed.
type spares struct {
	*state
	history  *donorHistory
	disabled bool // see Config.NoSpares

	checked  time.Time
	seen     *ring.Ring                 // the ring at the last check
	due      time.Time                  // when to check although the ring is unchanged; zero if never
	absent   map[peer.Name]time.Time    // since when each owner has been unreachable
	requests map[netip.Prefix]time.Time // for each subnet at risk, when to send the next request
}

// next returns when check should be called next. ok is false if there is nothing to do.
func (sp *spares) next() (at time.Time, ok bool) {
	earliest := sp.checked.Add(checkInterval)
	switch {
	case sp.blocked(blocksAllocation|blocksDonation) != 0:
		return at, false
	case sp.ring != sp.seen || sp.subnets.changed:
		return earliest, true
	case sp.due.Before(earliest):
		return earliest, !sp.due.IsZero()
	}
	return sp.due, true
}

// checkAt schedules a check, unless an earlier check is scheduled.
func (sp *spares) checkAt(at time.Time) {
	if sp.due.IsZero() || at.Before(sp.due) {
		sp.due = at
	}
}

// tick schedules a check if an unreachable owner has returned, or if the clock was set back.
func (sp *spares) tick(now time.Time) {
	if now.Before(sp.checked) {
		sp.checked, sp.seen, sp.absent, sp.requests = time.Time{}, nil, nil, nil
	}
	for p := range sp.absent {
		if sp.known(p) {
			sp.checkAt(now)
		}
	}
}

// check asks for spare addresses in the subnets that are at risk. It does nothing before [spares.next].
func (sp *spares) check(now time.Time) {
	if at, ok := sp.next(); !ok || now.Before(at) {
		return
	}
	sp.checked, sp.due, sp.subnets.changed = now, time.Time{}, false
	all, members := sp.spreadSubnets(), sp.members.Names()
	if len(members) > 1 {
		sp.splitAt(all)
	}
	sp.seen = sp.ring
	if sp.disabled {
		return
	}
	sp.noteAbsent(now)
	delay := sp.leafDelay(members)
	ranges, before := sp.ring.Ranges(), sp.requests
	sp.requests = make(map[netip.Prefix]time.Time)
	for _, subnet := range all {
		stocks := slices.DeleteFunc(sp.stocks(ranges, subnet), func(s stock) bool {
			since, absent := sp.absent[s.peer]
			return absent && now.Sub(since) >= absenceGrace
		})
		at, waiting := before[subnet]
		// The second volunteer asks even if the first volunteer's request has already ended the risk.
		late := waiting && len(stocks) == volunteers && stocks[0].free >= 2 && stocks[1].peer != sp.self &&
			turnOf(stocks[1].peer, stocks[0].peer, members, subnet) == 0
		atRisk := sp.atRisk(subnet, stocks)
		if !atRisk && !late || stocks[0].peer == sp.self {
			continue
		}
		if turn := turnOf(sp.self, stocks[0].peer, members, subnet); atRisk || (turn == 0 && delay == 0) {
			sp.requests[subnet] = sp.request(stocks[0], turn, delay, at, now)
			sp.checkAt(sp.requests[subnet])
		}
	}
}

// leafDelay returns for how long this peer leaves the spare addresses to other hosts. A leaf lets all turns
// pass, unless all members are leaves.
func (sp *spares) leafDelay(members []peer.Name) time.Duration {
	notLeaf := func(p peer.Name) bool { return !sp.isLeaf(p) }
	if !sp.isLeaf(sp.self) || !slices.ContainsFunc(members, notLeaf) {
		return 0
	}
	return time.Duration(1+bits.Len(uint(len(members)))) * volunteerDelay
}

// request asks a donor for spare addresses if the time has come, and returns when to ask next. at is the
// previous result for the same subnet, or zero. delay postpones the first request.
func (sp *spares) request(donor stock, turn uint, delay time.Duration, at, now time.Time) time.Time {
	switch {
	case at.IsZero():
		return now.Add(delay + firstDelay + time.Duration(bits.Len(turn))*volunteerDelay)
	case now.Before(at):
		return at
	case sp.known(donor.peer) && !sp.history.refused(denial{donor.peer, donor.want}, now):
		sp.out.request(request{want: donor.want, to: []peer.Name{donor.peer}})
	}
	// If the donor does not respond, all hosts end up asking. Hosts with later turns therefore ask less often.
	return now.Add(time.Duration(1+turn) * tick)
}

// noteAbsent updates the unreachable owners, and schedules a check for the end of their grace periods.
func (sp *spares) noteAbsent(now time.Time) {
	before := sp.absent
	sp.absent = make(map[peer.Name]time.Time)
	for _, p := range slices.DeleteFunc(sp.ring.Owners(), sp.known) {
		sp.absent[p] = cmp.Or(before[p], now)
		if end := sp.absent[p].Add(absenceGrace); now.Before(end) {
			sp.checkAt(end)
		}
	}
}

// splitAt divides our ranges at the boundaries of the subnets. A token reports the free addresses of its
// whole range, so other peers could not tell otherwise how many of them are in a subnet.
func (sp *spares) splitAt(subnets []netip.Prefix) {
	ranges, next := sp.ring.Ranges(), sp.ring
	for _, subnet := range subnets {
		inside := addr.FromPrefix(subnet)
		for _, r := range overlapping(ranges, inside) {
			if r.Peer != sp.self || inside.Covers(r.Range) || sp.disputes.Overlaps(r.Range) {
				continue
			}
			if split, err := next.Grant(sp.self, sp.self, inside.Intersect(r.Range)); err == nil {
				next = split
			}
		}
	}
	if next != sp.ring {
		sp.publishGrant(next)
	}
}

// turnOf returns the position of self in the order in which the members ask donor for spare addresses.
// Each position has as many members as there are volunteers. The order starts at a different member for
// each subnet, so that the subnets are distributed over the cluster.
func turnOf(self, donor peer.Name, members []peer.Name, subnet netip.Prefix) uint {
	hash := fnv.New32a()
	_, _ = hash.Write([]byte(subnet.String())) // never fails
	position, _ := slices.BinarySearch(members, self)
	count := len(members)
	if i, isMember := slices.BinarySearch(members, donor); isMember {
		if count--; i < position {
			position--
		}
	}
	return uint((uint64(position)+uint64(hash.Sum32()))%uint64(max(count, 1))) / volunteers
}

// spreadSubnets lists the subnets whose free addresses must be on several hosts, in ascending order.
func (st *state) spreadSubnets() []netip.Prefix {
	all := slices.AppendSeq(append(slices.Clone(st.subnets.listed), st.subnet), maps.Keys(st.subnets.used))
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// A stock is the free addresses of one peer in one subnet.
type stock struct {
	peer peer.Name
	free uint64     // a lower bound, according to the peer's last report
	want addr.Range // the part of the subnet in which the peer has its largest free range
	most uint64     // the size of that free range
}

// stocks lists the peers that have free addresses in a subnet, starting with the peer that has the most.
// ranges are the ranges of a ring.
func (p *pool) stocks(ranges []ring.OwnedRange, subnet netip.Prefix) []stock {
	whole, byPeer := addr.FromPrefix(subnet), make(map[peer.Name]stock)
	for _, part := range p.requestable(subnet) {
		hosts := part.Intersect(whole.Hosts())
		for _, r := range overlapping(ranges, hosts) {
			free := freeIn(r, hosts)
			if free == 0 {
				continue
			}
			s := byPeer[r.Peer]
			if s.peer, s.free = r.Peer, sumUp(s.free, free); free > s.most {
				s.want, s.most = part, free
			}
			byPeer[r.Peer] = s
		}
	}
	return slices.SortedFunc(maps.Values(byPeer), func(a, b stock) int {
		return cmp.Or(cmp.Compare(b.free, a.free), cmp.Compare(a.peer, b.peer))
	})
}

// freeIn returns a lower bound for the free addresses of r that lie in part. The owner reports only their
// number, so the addresses in use may all be in that part.
func freeIn(r ring.OwnedRange, part addr.Range) uint64 {
	size := r.Intersect(part).Size().Uint64()
	inUse := r.Size().Uint64() - min(r.Free, r.Size().Uint64())
	return size - min(size, inUse)
}

// atRisk reports whether a subnet depends too much on the first peer in stocks.
func (sp *spares) atRisk(subnet netip.Prefix, stocks []stock) bool {
	if len(stocks) == 0 || stocks[0].free < 2 {
		return false
	}
	var rest uint64
	for _, s := range stocks[1:] {
		rest = sumUp(rest, s.free)
	}
	// While owners are unreachable, donors limit large grants to protect the majority; see
	// [transfers.grantable]. Repeated requests would get around that limit.
	if len(sp.absent) > 0 && sp.fraction(addr.FromPrefix(subnet)) >= minGrant {
		return rest == 0
	}
	return rest == 0 || rest < min(sumUp(stocks[0].free, rest)/spareShare, enoughSpares)
}

// endangers reports whether giving a range to a peer would put a subnet at risk. Other hosts would then
// ask for a part of the range, and might move it back.
func (sp *spares) endangers(to peer.Name, grant addr.Range) bool {
	next, err := sp.ring.Grant(sp.self, to, grant)
	if err != nil {
		return false
	}
	ranges := next.Ranges()
	return slices.ContainsFunc(sp.spreadSubnets(), func(subnet netip.Prefix) bool {
		if !addr.FromPrefix(subnet).Overlaps(grant) {
			return false
		}
		stocks := sp.stocks(ranges, subnet)
		return sp.atRisk(subnet, stocks) && stocks[0].peer == to
	})
}

// overlapping returns the ranges that overlap r. ranges must be ascending and disjoint.
func overlapping(ranges []ring.OwnedRange, r addr.Range) []ring.OwnedRange {
	ranges = ranges[sort.Search(len(ranges), func(i int) bool { return r.Start.Less(ranges[i].End) }):]
	return ranges[:sort.Search(len(ranges), func(i int) bool { return !ranges[i].Start.Less(r.End) })]
}
