package ipam

// A condition is a reason not to use, allocate, donate or reclaim addresses. Conditions are independent
// of each other, and are combined as bits.
type condition uint8

const (
	released      condition = 1 << iota // all ranges were given to other peers
	overlap                             // a peer uses another universe that overlaps ours, and our ring is not in use
	noRing                              // the address ring has not been created yet
	duplicateName                       // another running peer has our name, or our store is an old copy
	fenced                              // after a long absence, a majority must confirm the ring
	unconfirmed                         // no peer has confirmed the stored or configured ring yet
	holdDown                            // other peers may be using our addresses, and get time to claim them
	cutOff                              // no majority for so long that other peers may reclaim our ranges
)

// The conditions that block each action.
const (
	blocksUse        = noRing | fenced | unconfirmed                             // relying on the ring
	blocksAllocation = blocksUse | released | overlap | duplicateName | holdDown // allocating new addresses
	blocksDonation   = blocksUse | released | overlap | duplicateName            // giving ranges to other peers
	blocksReclaim    = blocksUse | released | cutOff                             // proposing or supporting a reclaim
)

// String describes the first condition in the set. It returns "" for the empty set.
func (x condition) String() string {
	switch first := x & -x; first {
	case released:
		return "the address space was released"
	case overlap:
		return "the address range overlaps the different range of a peer"
	case noRing:
		return "there is no address ring yet"
	case duplicateName:
		return "duplicate peer name or outdated store; allocation is paused"
	case fenced:
		return "this host was offline for a long time and is waiting for a majority to confirm its address ranges; use 'rmpeer' for dead peers"
	case unconfirmed:
		return "waiting for a peer to confirm the address ring"
	case holdDown:
		return "hold-down: waiting for other peers to claim the addresses that they already use"
	case cutOff:
		return "no majority of the voters has been reachable for a long time, so other peers may reclaim this host's ranges; use 'rmpeer' for dead peers"
	}
	return ""
}

// blocked returns the conditions in list that currently hold.
func (st *state) blocked(list condition) (now condition) {
	now = when(st.released, released) | when(!st.hasRing(), noRing) | when(st.duplicate.Detected(), duplicateName) |
		when(st.liveness.Fenced(), fenced) | when(st.unconfirmed || st.awaitsCluster(), unconfirmed) | when(st.liveness.CutOff(), cutOff) |
		when(st.holdDown.Active() || st.holdDownDue(), holdDown)
	if list&overlap != 0 && len(st.overlapping()) > 0 {
		now |= overlap
	}
	return now & list
}

// reason is like [condition.String], but names the peers and the ranges of an overlap.
func (st *state) reason(x condition) string {
	if users := st.overlapping(); x&-x == overlap && len(users) > 0 {
		return st.describeOverlap(users)
	}
	return x.String()
}

// when returns x if holds is true, and otherwise the empty set.
func when(holds bool, x condition) condition {
	if holds {
		return x
	}
	return 0
}
