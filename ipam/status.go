package ipam

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// Status is a snapshot of an allocator's state. Address counts saturate at the largest uint64. The
// first fields match Weave Net 2.8's status report.
type Status struct {
	Paxos            *Vote          // nil unless a vote on the initial ring is in progress
	Range            string         // the universe
	RangeNumIPs      uint64         `metric:"gauge"` // size of the universe
	ActiveIPs        int            // local allocations inside the universe
	DefaultSubnet    string         // subnet used by calls that do not specify a subnet
	Entries          []Entry        // the ring, in address order
	PendingClaims    []PendingClaim // claims that are waiting
	PendingAllocates []string       // allocations that are waiting, as "owner subnet"

	State string // one-line summary, worded as in Weave Net 2.8

	Seeds      []peer.Name // the peers among which the universe was first divided
	FreeIPs    uint64      `metric:"gauge"` // free addresses in local ranges
	ForeignIPs int         // local claims outside the universe
	Peers      []PeerSpace // peers that own ranges
	Disputes   []Dispute   // local ranges that other peers also claim; they are not allocated from
	Faults     []Fault     // remote rings that cannot be merged with the local ring
	Strays     []Stray     // addresses in use locally that lie in other peers' ranges
	NotGiving  string      // why allocation is paused; empty if it is not
	HoldDown   bool        // allocation is paused only so that peers can claim addresses in use; ends by itself
	Suspect    bool        // no peer has confirmed the stored or configured ring yet; pauses allocation
	Fenced     bool        // a majority must confirm the ring after a long absence; pauses allocation

	CutOff     bool      // no majority has been reachable for so long that local ranges may be reclaimed
	ReclaimOff string    // why dead peers' ranges cannot be reclaimed now; empty if they can
	Reclaiming []Reclaim // ranges that this peer will reclaim if a majority agrees
	InDoubt    []Holding // allocations from before a long absence that have not been verified yet
	Lost       []Holding // allocations lost during an absence, listed until freed; at most 256
	Released   bool      // Release has transferred all local ranges
	Commits    uint64    // number of commits to the store, including failures
	StoreError string    // error from the last commit; empty if it succeeded

	Bootstrap     string `json:"bootstrap"`      // how the initial ring is created; see [Bootstrap.String]
	DuplicateName bool   `json:"duplicate_name"` // another running peer has the same name, or the store is stale; pauses allocation
	// Exhausted lists the subnets in which Allocate has found no free address, until an address may be free again.
	Exhausted []Exhaustion `json:"exhausted,omitempty"`
	// Overlap reports that allocation is paused until some peers stop using a different universe that overlaps Range.
	Overlap bool `json:"overlap,omitempty"`
	// Majority reports that the reachable peers are a majority. Only one side of a partition can have a majority.
	Majority bool `json:"majority,omitempty"`
	// MajorityLost reports that no majority has been reachable for some minutes, so no ranges are reclaimed.
	// If the other peers are gone for good, call [Allocator.TakeOverUnreachable].
	MajorityLost bool `json:"majority_lost,omitempty"`
	// Voters lists the peers that vote on reclaims, by seniority: normally the three or five hosts that have
	// been in the cluster the longest. It is empty, and nothing is reclaimed, until the first voters are
	// elected. That requires that all owners of ranges support reclaiming.
	Voters []peer.Name `json:"voters,omitempty"`
}

// Vote is the state of the vote on the initial ring.
type Vote struct {
	Elector    bool // the local peer votes; false for [Observer] and [Manual]
	KnownNodes int  // number of known voters, including the local peer
	Quorum     int  // number of voters that must agree; 0 if Elector is false
}

// Entry is one range in the ring. A range that wraps around the end of the universe appears as two
// entries.
type Entry struct {
	Token       string    // first address
	Size        uint64    // number of addresses
	Peer        peer.Name // owner
	Nickname    string
	IsKnownPeer bool   // the owner is the local peer or is in the mesh
	Version     uint32 // increases with every change to the range
	Free        uint64 // free addresses, as last reported by the owner
}

// PendingClaim is a call to Claim that has not completed yet, or an address that Verify is
// requesting from another peer.
type PendingClaim struct {
	Ident string // owner
	CIDR  struct {
		Addr      string
		PrefixLen int
	}
}

// PeerSpace summarizes the ranges that one peer owns.
type PeerSpace struct {
	Peer      peer.Name
	Nickname  string
	Reachable bool   // the peer is the local peer or is in the mesh
	IPs       uint64 // total size of its ranges
	Free      uint64 // free addresses, as last reported by the peer

	// Leaf reports that the peer has announced itself as a leaf. The allocator remembers that while the peer
	// is unreachable, unless Config.ReclaimAfter is zero.
	Leaf bool `json:"leaf,omitempty"`
}

// Dispute is a local range that another peer also claims.
type Dispute struct {
	Token  string // first address of the local range
	Peer   peer.Name
	Ranges []string // the parts that the peer claims
	InUse  uint64   // number of local allocations in those parts
	Reason string
	Since  time.Time
}

// Fault describes a remote ring that cannot be merged with the local ring.
type Fault struct {
	Peer   peer.Name // 0 if not known
	Reason string
	Since  time.Time
	Times  uint64 // number of times that the ring was rejected
	Range  string `json:"range,omitempty"` // the peer's universe, if it differs from the local universe
}

// Reclaim is a range that is being reclaimed from an unreachable peer.
type Reclaim struct {
	Range string
	Peer  peer.Name
}

// Status returns a snapshot of the allocator's state.
func (a *Allocator) Status() Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.core
	s := Status{
		Range:         c.prefix.String(),
		RangeNumIPs:   c.universe.Size().Uint64(),
		ActiveIPs:     int(min(c.taken.Len().Uint64(), math.MaxInt)),
		DefaultSubnet: c.subnet.String(),
		Entries:       c.entries(),
		Bootstrap:     c.bootstrap.String(),
		Seeds:         slices.Clone(c.ring.Seeds),
		FreeIPs:       c.free.Len().Uint64(),
		Peers:         c.peerSpace(),
		Disputes:      c.listDisputes(),
		Faults:        c.merging.listFaults(),
		Strays:        c.ownership.listStrays(),
		NotGiving:     c.reason(c.blocked(blocksAllocation)),
		HoldDown:      c.blocked(blocksAllocation) == holdDown,
		Suspect:       c.unconfirmed,
		Fenced:        c.liveness.Fenced(),
		CutOff:        c.liveness.CutOff(),
		DuplicateName: c.duplicate.Detected(),
		Lost:          slices.Clone(c.lost),
		InDoubt:       c.unverified.all(),
		ReclaimOff:    c.recovery.reclaimBlocked(a.now().Round(0)),
		Released:      c.released,
		Commits:       a.commits,
		Overlap:       c.blocked(overlap|released) == overlap,
		Exhausted:     c.requests.listExhausted(a.now()),
	}
	for _, p := range c.roster.Reclaiming(c.self) {
		for _, r := range c.ring.Owned(p) {
			s.Reclaiming = append(s.Reclaiming, Reclaim{prefixString(r), p})
		}
	}
	if c.hasRing() && !s.Fenced {
		s.Majority = c.view().ReachesMajority()
	}
	s.Voters = c.roster.Voters()
	s.MajorityLost = !c.released && c.liveness.MajorityLost(c.view(), a.now().Round(0))
	s.ForeignIPs = len(c.allocated.owners) - s.ActiveIPs
	if c.boot.voting {
		s.Paxos = &Vote{}
		if e := c.boot.elector; e != nil {
			s.Paxos = &Vote{Elector: true, KnownNodes: e.Known(), Quorum: e.Quorum()}
		}
	}
	for _, w := range c.requests.waiting.allocs {
		s.PendingAllocates = append(s.PendingAllocates, w.owner+" "+w.subnet.String())
	}
	if a.storeErr != nil {
		s.StoreError = a.storeErr.Error()
	}
	if err := a.run.Check(); err != nil {
		s.NotGiving, s.HoldDown = err.Error(), false
	}
	slices.SortFunc(s.InDoubt, byAddr)
	s.PendingClaims = c.requests.pendingClaims(s.InDoubt)
	s.State = c.stateLine(s)
	return s
}

// pendingClaims lists the waiting claims, and the unverified addresses that Verify has to claim from
// the new owners of their ranges.
func (rq *requests) pendingClaims(unverified []Holding) (list []PendingClaim) {
	add := func(owner string, addr netip.Prefix) {
		p := PendingClaim{Ident: owner}
		p.CIDR.Addr = addr.Addr().String()
		p.CIDR.PrefixLen = addr.Bits()
		list = append(list, p)
	}

	for _, w := range rq.waiting.claims {
		add(w.owner, w.addr)
	}
	for _, h := range unverified {
		if rq.blocked(blocksUse) == 0 && rq.waiting.verifies(h.Owner) {
			add(h.Owner, h.Addr)
		}
	}
	return list
}

// sumUp returns a + b, or the largest number if that overflows.
func sumUp(a, b uint64) uint64 {
	if sum := a + b; sum >= a {
		return sum
	}
	return math.MaxUint64
}

// prefixString formats a range in CIDR notation if possible, and otherwise as "start-end".
func prefixString(r addr.Range) string {
	if p, ok := prefixOf(r); ok {
		return p.String()
	}
	return r.String()
}

func (st *state) entries() []Entry {
	var out []Entry
	for _, p := range st.ring.Ranges() {
		out = append(out, Entry{
			Token:       p.Start.String(),
			Size:        p.Size().Uint64(),
			Peer:        p.Peer,
			Nickname:    st.nicknames[p.Peer],
			IsKnownPeer: st.known(p.Peer),
			Version:     p.Version,
			Free:        p.Free,
		})
	}
	return out
}

func (st *state) peerSpace() []PeerSpace {
	var out []PeerSpace
	index := make(map[peer.Name]int)
	for _, p := range st.ring.Ranges() {
		i, seen := index[p.Peer]
		if !seen {
			i = len(out)
			index[p.Peer] = i
			out = append(out, PeerSpace{Peer: p.Peer, Nickname: st.nicknames[p.Peer], Reachable: st.known(p.Peer), Leaf: st.roster.IsLeaf(p.Peer)})
		}
		out[i].IPs = sumUp(out[i].IPs, p.Size().Uint64())
	}
	for _, t := range st.ring.Tokens {
		x := &out[index[t.Peer]]
		x.Free = sumUp(x.Free, t.Free)
	}
	slices.SortFunc(out, func(a, b PeerSpace) int { return cmp.Compare(a.Peer, b.Peer) })
	return out
}

func (st *state) listDisputes() []Dispute {
	var out []Dispute
	for at, d := range st.disputes {
		x := Dispute{Token: at.String(), Peer: d.Theirs.Peer, Reason: d.Error(), Since: d.Since}
		for _, l := range d.Lost {
			x.Ranges = append(x.Ranges, prefixString(l.Range))
			x.InUse += st.taken.Count(l.Range).Uint64()
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b Dispute) int { return cmp.Compare(a.Token, b.Token) })
	return out
}

// stateLine describes the state in the words of Weave Net 2.8, as in section 6 of
// docs/protocol/weavenet-ipam.md.
func (st *state) stateLine(s Status) string {
	switch {
	case s.Overlap:
		return st.reason(overlap)
	case s.DuplicateName:
		return duplicateName.String()
	case s.Fenced:
		return fenced.String()
	case len(s.Peers) > 0 && !slices.ContainsFunc(s.Peers, func(p PeerSpace) bool { return p.Reachable }):
		return "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead"
	case s.CutOff:
		return cutOff.String()
	case len(s.Peers) > 0 && len(s.PendingAllocates) > 0:
		return "waiting for IP(s) to become available"
	case len(s.Peers) > 0:
		return "ready"
	case s.Paxos != nil && s.Paxos.Elector:
		return fmt.Sprintf("awaiting consensus (quorum: %d, known: %d)", s.Paxos.Quorum, s.Paxos.KnownNodes)
	case s.Paxos != nil:
		return "priming"
	}
	return "idle"
}
