package ipam

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// window is the number of addresses that are requested from one peer at a time.
	window = 64
	// maxDenialDelay is the longest time until a denied address is requested again.
	maxDenialDelay = 8 * deniedFor
	// maxStrays limits the list in Status.
	maxStrays = 4096
)

// ownership acquires the addresses that are in use here although another peer controls their range.
//
// That happens when our ring has been replaced, when we have lost a dispute or are still in one, and when
// an address was allocated before a long absence. We ask the other peer for such an address, as for a
// claim, until the peer grants it or its owner frees it. To avoid flooding a peer, we send it one window
// of requests at a time, and repeat denied requests with exponential backoff.
type ownership struct {
	*state
	requests map[addr.Addr]addrRequest
	open     map[peer.Name]int // the number of unanswered requests to each peer
}

// foreign is an address that is in use here, and whose range another peer controls.
type foreign struct {
	addr addr.Addr
	from peer.Name
	next time.Time // when it may be requested again; zero if it has never been requested
}

// addrRequest is the state of the requests for one address.
type addrRequest struct {
	from   peer.Name
	open   bool      // the peer has not responded yet
	next   time.Time // when the request is repeated
	denied bool
	retry  backoff.Delay // after a denial
}

// foreignAddrs lists the addresses to request, in ascending order.
func (o *ownership) foreignAddrs() (list []foreign) {
	if o.blocked(blocksUse) == 0 {
		for ip := range o.unverified.owners {
			if a := addr.FromNetip(ip); o.authority(a) != o.self {
				list = append(list, foreign{addr: a, from: o.authority(a)})
			}
		}
	}
	for _, d := range o.disputes {
		for _, l := range d.Lost {
			for r := range o.taken.Within(l.Range) {
				for a := r.Start; a.Less(r.End); a = a.Next() {
					if !o.conceded.Contains(a) {
						list = append(list, foreign{addr: a, from: l.To})
					}
				}
			}
		}
	}
	for a, from := range o.strays() {
		list = append(list, foreign{addr: a, from: from})
	}
	slices.SortFunc(list, func(x, y foreign) int { return cmp.Or(x.addr.Compare(y.addr), cmp.Compare(x.from, y.from)) })
	return slices.CompactFunc(list, func(x, y foreign) bool { return x.addr == y.addr })
}

// request sends the requests that are due.
func (o *ownership) request(now time.Time) {
	before := o.requests
	o.requests, o.open = nil, nil
	if o.released || !o.hasRing() {
		return
	}
	list := o.foreignAddrs()
	if len(list) == 0 {
		return
	}
	o.requests, o.open = make(map[addr.Addr]addrRequest, len(list)), make(map[peer.Name]int)
	due := list[:0]
	for _, f := range list {
		x := before[f.addr]
		if x.from != f.from {
			x = addrRequest{from: f.from, retry: backoff.Delay{Min: deniedFor, Max: maxDenialDelay}}
		}
		x.open = x.open && now.Before(x.next)
		if x.open {
			o.open[f.from]++
		}
		f.next = x.next
		if !now.Before(x.next) {
			due = append(due, f)
		}
		o.requests[f.addr] = x
	}
	slices.SortStableFunc(due, func(x, y foreign) int { return x.next.Compare(y.next) })
	for _, f := range due { // new addresses come first, and then the longest overdue
		if o.open[f.from] < window && o.members.Reachable(f.from) {
			o.requestAddr(f, now)
		}
	}
}

// requestAddr requests one address.
func (o *ownership) requestAddr(f foreign, now time.Time) {
	o.out.request(request{want: addr.Single(f.addr), to: []peer.Name{f.from}})
	x := o.requests[f.addr]
	x.open, x.next = true, now.Add(tick)
	o.requests[f.addr] = x
	o.open[f.from]++
}

// denied handles a denial, and sends the next window once the peer has answered all open requests.
func (o *ownership) denied(from peer.Name, a addr.Addr, now time.Time) {
	x, requested := o.requests[a]
	if !requested || x.from != from {
		return
	}
	if x.open {
		x.open = false
		o.open[from]--
	}
	x.denied, x.next = true, now.Add(x.retry.Next())
	o.requests[a] = x
	if o.open[from] == 0 {
		o.request(now)
	}
}

// isDuplicate reports whether the peer that owns the range of a local address has refused to give the
// address up.
func (o *ownership) isDuplicate(a addr.Addr) bool {
	if !o.hasRing() || !o.universe.Contains(a) || o.isUsable(a) {
		return false
	}
	x := o.requests[a]
	return o.conceded.Contains(a) || x.denied && x.from == o.authority(a)
}

// lostBy returns the owner's addresses that another peer is using.
func (o *ownership) lostBy(owner string) (list []netip.Prefix) {
	for _, h := range o.lost {
		if h.Owner == owner {
			list = append(list, h.Addr)
		}
	}
	for _, p := range o.allocated.of(owner) {
		if o.isDuplicate(addr.FromNetip(p.Addr())) {
			list = append(list, p)
		}
	}
	return list
}

// strays iterates in ascending order over the local addresses in other peers' ranges, with those peers.
func (o *ownership) strays() iter.Seq2[addr.Addr, peer.Name] {
	return func(yield func(addr.Addr, peer.Name) bool) {
		if !o.hasRing() || o.taken.Empty() {
			return
		}
		if o.taken.Len() == o.takenOfUsable() {
			return // the usual case, which is checked at every tick
		}
		for _, p := range o.ring.Ranges() {
			for r := range o.taken.Within(p.Range) {
				for a := r.Start; p.Peer != o.self && a.Less(r.End); a = a.Next() {
					if !yield(a, p.Peer) {
						return
					}
				}
			}
		}
	}
}

// takenOfUsable returns the number of local addresses that lie in our own ranges.
func (o *ownership) takenOfUsable() (n addr.Addr) {
	for _, r := range o.usable {
		n = n.Add(o.taken.Count(r))
	}
	return n
}

func (o *ownership) listStrays() []Stray {
	var out []Stray
	for a, from := range o.strays() {
		if len(out) == maxStrays {
			break
		}
		ip := a.Netip(o.is4())
		owner, _ := o.allocated.owner(ip)
		out = append(out, Stray{Owner: owner, Addr: ip, Peer: from, Denied: o.isDuplicate(a)})
	}
	return out
}

// Stray is an address that is in use locally but lies in another peer's range. This happens when
// the local ring is replaced by another ring, or when the local peer loses a dispute.
type Stray struct {
	Owner  string
	Addr   netip.Addr
	Peer   peer.Name // owner of the range, which is being asked for the address
	Denied bool      // the peer is using the address too, so it is a duplicate
}
