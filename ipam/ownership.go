package ipam

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// The ring may give an address to another peer although it is in use here: our ring has given way to another one, or a
// dispute was lost (a stray); the range is in dispute; or the address was allocated before a long absence (unverified). The
// peer that has the range is asked for such an address, in the way of a claim, until it grants it, or the address is freed.
// All requests go through one list, so that each gets its turn and no peer is flooded: a peer gets a window of requests, and
// the next ones when it has answered; what it denies is requested less and less often.

const (
	// window is how many addresses are requested of a peer at once.
	window = 64
	// maxDoublings is how often the time until an address is requested again doubles.
	maxDoublings = 3
)

// foreign is an address in use here that another peer decides about.
type foreign struct {
	addr addr.Addr
	from peer.Name
	next time.Time // when it may be requested again; zero if it never was
}

// addrRequest is the state of the requests for one address.
type addrRequest struct {
	from    peer.Name
	open    bool      // there is no answer yet
	next    time.Time // when it is repeated: the answer was lost, or the denial is old
	denials int       // how many there were
}

// ownership has the requests for foreign addresses. The zero value has none.
type ownership struct {
	requests map[addr.Addr]addrRequest
	open     map[peer.Name]int // how many are, by peer
}

// foreignAddrs lists the addresses to request, in ascending order.
func (c *core) foreignAddrs() (list []foreign) {
	if c.blocked(blocksUse) == 0 {
		for ip := range c.unverified.owners {
			if a := addr.FromNetip(ip); c.authority(a) != c.self {
				list = append(list, foreign{addr: a, from: c.authority(a)})
			}
		}
	}
	for _, d := range c.disputes {
		for _, l := range d.Lost {
			c.taken.Each(l.Range, func(r addr.Range) bool {
				for a := r.Start; a.Less(r.End); a = a.Next() {
					if !c.conceded.Contains(a) {
						list = append(list, foreign{addr: a, from: l.To})
					}
				}
				return true
			})
		}
	}
	for s := range c.strays() {
		list = append(list, foreign{addr: s.addr, from: s.owner})
	}
	slices.SortFunc(list, func(x, y foreign) int { return cmp.Or(x.addr.Compare(y.addr), cmp.Compare(x.from, y.from)) })
	return slices.CompactFunc(list, func(x, y foreign) bool { return x.addr == y.addr })
}

// requestOwnership requests the foreign addresses that are due.
func (c *core) requestOwnership(now time.Time) {
	before := c.ownership
	c.ownership = ownership{}
	if c.released || !c.hasRing() {
		return
	}
	list := c.foreignAddrs()
	if len(list) == 0 {
		return
	}
	c.ownership = ownership{make(map[addr.Addr]addrRequest, len(list)), make(map[peer.Name]int)}
	due := list[:0]
	for _, f := range list {
		x := before.requests[f.addr]
		if x.from != f.from {
			x = addrRequest{from: f.from}
		}
		if x.open = x.open && now.Before(x.next); x.open {
			c.ownership.open[f.from]++
		}
		if f.next = x.next; !now.Before(x.next) {
			due = append(due, f)
		}
		c.ownership.requests[f.addr] = x
	}
	slices.SortStableFunc(due, func(x, y foreign) int { return x.next.Compare(y.next) })
	for _, f := range due { // addresses that were never requested come first, then the others, longest ago first
		if c.ownership.open[f.from] < window && c.members.Reachable(f.from) {
			c.requestAddr(f, now)
		}
	}
}

// requestAddr requests one address.
func (c *core) requestAddr(f foreign, now time.Time) {
	c.out.request(request{want: addr.Single(f.addr), to: []peer.Name{f.from}})
	x := c.ownership.requests[f.addr]
	x.open, x.next = true, now.Add(tick)
	c.ownership.requests[f.addr] = x
	c.ownership.open[f.from]++
}

// ownershipDenied follows a denial, and requests more when all of a window is answered.
func (c *core) ownershipDenied(from peer.Name, a addr.Addr, now time.Time) {
	x, requested := c.ownership.requests[a]
	if !requested || x.from != from {
		return
	}
	if x.open {
		x.open = false
		c.ownership.open[from]--
	}
	x.next = now.Add(deniedFor << min(x.denials, maxDoublings))
	x.denials++
	c.ownership.requests[a] = x
	if c.ownership.open[from] == 0 {
		c.requestOwnership(now)
	}
}

// stray is an address in use here, in a range of another peer.
type stray struct {
	addr  addr.Addr
	owner peer.Name // of the range
}

// strays walks all of them, in ascending order.
func (c *core) strays() iter.Seq[stray] {
	return func(yield func(stray) bool) {
		if !c.hasRing() || c.taken.Empty() {
			return
		}
		for _, p := range c.ring.Ranges() {
			more := true
			c.taken.Each(p.Range, func(r addr.Range) bool {
				for a := r.Start; p.Peer != c.self && more && a.Less(r.End); a = a.Next() {
					more = yield(stray{a, p.Peer})
				}
				return more
			})
			if !more {
				return
			}
		}
	}
}

// Stray is an address that is in use locally but lies in another peer's range. This happens when
// the local ring is replaced by another ring, or when the local peer loses a dispute.
type Stray struct {
	Owner  string
	Addr   netip.Addr
	Peer   peer.Name // owner of the range, which is being asked for the address
	Denied bool      // the peer is using the address too, so it is a duplicate
}

// maxStrays bounds the list in Status.
const maxStrays = 4096

func (c *core) listStrays() []Stray {
	var out []Stray
	for s := range c.strays() {
		if len(out) == maxStrays {
			break
		}
		ip := s.addr.Netip(c.is4())
		owner, _ := c.allocated.owner(ip)
		out = append(out, Stray{Owner: owner, Addr: ip, Peer: s.owner, Denied: c.isDuplicate(s.addr)})
	}
	return out
}
