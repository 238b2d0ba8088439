package ring

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	// ErrSeeds is returned for a ring whose seeds differ from ours.
	//lint:ignore ST1005 text of Weave Net 2.8
	ErrSeeds = errors.New("Received ring was seeded differently from ours")
	// ErrRange is returned for a ring over another range.
	//lint:ignore ST1005 text of Weave Net 2.8
	ErrRange = errors.New("Received range differs from ours")
)

// A Conflict is an incoming change that a merge has refused, because it would give addresses that
// are in use here to another peer.
type Conflict struct {
	Kind   Kind
	Theirs Token  // the first refused token
	Ours   Token  // the token of our affected range
	Lost   []Loss // the parts of that range that we would lose, in use or not; ascending
}

// maxLost limits the length of Conflict.Lost. If there are more parts, the whole range is reported
// as lost. Each container may divide a range, and few hosts have this many containers.
const maxLost = 1024

// Loss is a range that would belong to another peer.
type Loss struct {
	addr.Range
	To peer.Name
}

// Kind is the kind of a [Conflict].
type Kind uint8

const (
	// Split means that the incoming ring has a new token of another peer inside our range.
	Split Kind = iota + 1
	// Inconsistent means that the incoming ring has our token with the same version but another
	// owner.
	Inconsistent
	// Newer means that the incoming ring has our token with a higher version and another owner.
	Newer
)

// Error describes the conflict in the words of Weave Net 2.8.
func (c Conflict) Error() string {
	switch c.Kind {
	case Inconsistent:
		return fmt.Sprintf("Inconsistent entries for %v: owned by %v but incoming message says %v",
			c.Ours.At, c.Ours.Peer, c.Theirs.Peer)
	case Newer:
		return fmt.Sprintf("Received update for IP range I own at %v v%d: incoming message says owner %v v%d",
			c.Ours.At, c.Ours.Version, c.Theirs.Peer, c.Theirs.Version)
	default:
		return fmt.Sprintf("Peer %v says it owns the IP range from %v, which I think I own", c.Theirs.Peer, c.Theirs.At)
	}
}

// Merged is the result of a merge.
type Merged struct {
	Ring      *Ring       // the same pointer if nothing has changed
	Changed   bool        // at least one incoming token was accepted
	Conflicts []Conflict  // the refused changes; ascending
	Ahead     []addr.Addr // our tokens that arrived with a higher version than we ever wrote; ascending
}

// Merge merges the ring in into r on behalf of the local peer me (section 1.4). used reports
// whether the local peer is using any address in a range. It is called only for ranges that me owns
// in r.
//
// If both rings have a token at an address, the higher version wins. A tie goes to the token with
// more free addresses, and then to the owner with the lower name. If both tokens belong to me, the
// local token is kept, and its version is raised above the incoming version if that is higher.
//
// If only one ring has a token at an address, the token is kept unless it is stale. A token is
// stale if the surrounding range has a later epoch or lap in the other ring. That range has been
// reclaimed, and the peer that reclaimed it did not know about the token.
//
// Merge never takes away addresses that are in use locally. If a change would do that, the affected
// range stays as it is in r, the change is returned as a [Conflict], and the rest of the ring is
// merged. Weave Net 2.8 instead rejects the whole ring, and overlooks some of these cases. The
// decision is local, so the difference does not affect compatibility.
//
// Merge returns an error, and merges nothing, if the incoming ring is malformed or belongs to
// another cluster.
func (r *Ring) Merge(in *Ring, me peer.Name, used func(addr.Range) bool) (Merged, error) {
	if err := in.Check(); err != nil {
		return Merged{}, err
	}
	if len(r.Seeds) > 0 && len(in.Seeds) > 0 && !slices.Equal(r.Seeds, in.Seeds) {
		return Merged{}, ErrSeeds
	}
	if r.Range != in.Range {
		return Merged{}, ErrRange
	}
	m := merge{ours: r, theirs: in, me: me, used: used, slots: align(r.Tokens, in.Tokens)}
	m.choose()
	m.refuse()
	return m.result(in.Seeds), nil
}

// slot is an address at which at least one of the rings has a token.
type slot struct {
	at               addr.Addr
	ours, theirs     *Token
	inOurs, inTheirs int   // in each ring, the index of the token whose range contains at; -1 if the ring is empty
	chosen           Token // the token that wins; valid after choose
	taken            bool  // chosen came from theirs
	stale            bool  // the token has an older epoch or lap than the surrounding range in the other ring
}

// merge is the state of one merge.
type merge struct {
	ours   *Ring
	theirs *Ring
	me     peer.Name
	used   func(addr.Range) bool
	slots  []slot

	ahead     []addr.Addr
	refused   map[int]*Conflict // by the index of our token
	conflicts []*Conflict
}

// align merges two ascending lists of tokens into one list of slots.
func align(ours, theirs []Token) []slot {
	slots := make([]slot, 0, max(len(ours), len(theirs))+8)
	for i, j := 0, 0; i < len(ours) || j < len(theirs); {
		var s slot
		if j == len(theirs) || i < len(ours) && !theirs[j].At.Less(ours[i].At) {
			s.at, s.ours = ours[i].At, &ours[i]
		} else {
			s.at = theirs[j].At
		}
		if j < len(theirs) && theirs[j].At == s.at {
			s.theirs = &theirs[j]
			j++
		}
		if s.ours != nil {
			i++
		}
		s.inOurs, s.inTheirs = i-1, j-1
		if i == 0 {
			s.inOurs = len(ours) - 1 // before our first token: the range that wraps around
		}
		if j == 0 {
			s.inTheirs = len(theirs) - 1
		}
		slots = append(slots, s)
	}
	return slots
}

// choose picks the winning token for each slot, regardless of which addresses are in use.
func (m *merge) choose() {
	last := -1 // the last slot that is not stale
	for i := range m.slots {
		s := &m.slots[i]
		switch {
		case s.theirs == nil:
			s.chosen, s.stale = *s.ours, s.inTheirs >= 0 && stale(*s.ours, m.theirs.Tokens[s.inTheirs])
		case s.ours == nil:
			s.chosen, s.stale = *s.theirs, s.inOurs >= 0 && stale(*s.theirs, m.ours.Tokens[s.inOurs])
			s.taken = !s.stale
		default:
			s.chosen, s.taken = m.pick(*s.ours, *s.theirs)
		}
		if !s.stale {
			last = i
		}
	}
	for i := range m.slots { // the addresses of a stale token belong to the preceding range
		if s := &m.slots[i]; !s.stale {
			last = i
		} else {
			s.chosen = m.slots[last].chosen
		}
	}
}

// pick chooses between two tokens at the same address. taken reports that it has chosen theirs.
func (m *merge) pick(ours, theirs Token) (t Token, taken bool) {
	if ours.Peer == m.me && theirs.Peer == m.me {
		if theirs.Version > ours.Version {
			if period(theirs.Version) == period(ours.Version) { // otherwise it was reclaimed and given back
				m.ahead = append(m.ahead, ours.At)
			}
			ours.Version = raise(theirs.Version, 1)
		}
		return ours, false
	}
	if cmp.Or(cmp.Compare(theirs.Version, ours.Version), cmp.Compare(theirs.Free, ours.Free), cmp.Compare(ours.Peer, theirs.Peer)) > 0 {
		return theirs, true
	}
	return ours, false
}

// refuse records a conflict for each of our ranges that would lose an address that is in use.
func (m *merge) refuse() {
	for i := range m.slots {
		m.segments(i, func(s *slot, r addr.Range) {
			if m.losing(s) && m.used(r) {
				m.mark(s.inOurs)
			}
		})
	}
	if m.refused == nil {
		return
	}
	for i := range m.slots {
		m.segments(i, func(s *slot, r addr.Range) {
			if c := m.refused[s.inOurs]; c != nil && m.losing(s) {
				m.addLoss(c, s, r)
			}
		})
	}
	m.keepBoundaries()
}

// keepBoundaries retains the stale tokens that follow a refused range. Dropping them would extend
// the refused range, which we keep, over addresses that are not ours. The retained tokens pass to
// the owner that the merge has chosen for their addresses. They stay in their old epoch, so peers
// that accept the whole incoming ring still drop them.
func (m *merge) keepBoundaries() {
	kept := false // the preceding range was refused, or begins with a retained token
	for range 2 { // the last range may wrap around
		for i := range m.slots {
			s := &m.slots[i]
			switch {
			case m.refused[s.inOurs] != nil:
				kept = true
			case !s.stale:
				kept = false
			case kept && s.ours != nil:
				t := *s.ours
				if t.Peer != s.chosen.Peer {
					t.Peer, t.Version = s.chosen.Peer, raise(t.Version, 1)
				}
				s.chosen, s.stale = t, false
			}
		}
	}
}

// losing reports whether the addresses from s up to the next slot are ours, and would go to another peer.
func (m *merge) losing(s *slot) bool {
	return s.inOurs >= 0 && m.ours.Tokens[s.inOurs].Peer == m.me && s.chosen.Peer != m.me
}

// segments calls f for the addresses from slot i up to the next slot, in two parts if they wrap
// around. Both parts belong to the same token of our ring, because there is no slot between them.
func (m *merge) segments(i int, f func(*slot, addr.Range)) {
	s := &m.slots[i]
	if i+1 < len(m.slots) {
		f(s, addr.Range{Start: s.at, End: m.slots[i+1].at})
		return
	}
	f(s, addr.Range{Start: s.at, End: m.ours.Range.End})
	if front := (addr.Range{Start: m.ours.Range.Start, End: m.slots[0].at}); !front.Empty() {
		f(s, front)
	}
}

// mark records that the range of our token with the given index is refused.
func (m *merge) mark(ours int) {
	if m.refused == nil {
		m.refused = make(map[int]*Conflict)
	}
	if m.refused[ours] == nil {
		c := &Conflict{Ours: m.ours.Tokens[ours]}
		m.refused[ours] = c
		m.conflicts = append(m.conflicts, c)
	}
}

// addLoss adds r to the lost parts of c. The first loss determines the kind of the conflict.
func (m *merge) addLoss(c *Conflict, s *slot, r addr.Range) {
	last := len(c.Lost) - 1
	switch {
	case last >= 0 && c.Lost[last].To == s.chosen.Peer && c.Lost[last].End == r.Start:
		c.Lost[last].End = r.End
	case last < maxLost:
		c.Lost = append(c.Lost, Loss{r, s.chosen.Peer})
	}
	if c.Kind != 0 {
		return
	}
	c.Theirs = s.chosen
	switch {
	case s.ours == nil:
		c.Kind = Split
	case s.ours.Version == s.chosen.Version:
		c.Kind = Inconsistent
	default:
		c.Kind = Newer
	}
}

// result builds the merged ring.
func (m *merge) result(seeds []peer.Name) Merged {
	res := Merged{Ahead: m.ahead}
	tokens := make([]Token, 0, len(m.slots))
	for _, s := range m.slots {
		if m.refused[s.inOurs] == nil {
			if !s.stale {
				tokens = append(tokens, s.chosen)
				res.Changed = res.Changed || s.taken
			}
		} else if s.ours != nil {
			t := *s.ours
			if s.theirs != nil && s.theirs.Peer == m.me && period(s.theirs.Version) == period(t.Version) {
				t = s.chosen // ours, with a raised version; a new epoch would make other peers drop the refused tokens
			}
			tokens = append(tokens, t)
		}
	}
	next := m.ours.with(tokens)
	if len(next.Seeds) == 0 {
		next.Seeds = seeds
	}
	next.clip()
	if slices.Equal(next.Tokens, m.ours.Tokens) && len(next.Seeds) == len(m.ours.Seeds) {
		next = m.ours
	}
	res.Ring = next
	for _, c := range m.conflicts {
		if len(c.Lost) > maxLost {
			m.loseAll(c)
		}
		slices.SortFunc(c.Lost, func(a, b Loss) int { return a.Start.Compare(b.Start) })
		res.Conflicts = append(res.Conflicts, *c)
	}
	return res
}

// loseAll replaces the lost parts of c with our whole range, and attributes it to the first
// claimant.
func (m *merge) loseAll(c *Conflict) {
	c.Lost = nil
	for _, x := range m.ours.Ranges() {
		if x.At == c.Ours.At {
			c.Lost = append(c.Lost, Loss{x.Range, c.Theirs.Peer})
		}
	}
}

// clip limits each token's number of free addresses to the size of its range, which a merge may
// have reduced. Weave Net 2.8 does this only for its own tokens and otherwise rejects the merge,
// although the number is merely outdated.
func (r *Ring) clip() {
	for i := range r.Tokens {
		r.Tokens[i].Free = min(r.Tokens[i].Free, r.distance(i))
	}
}
