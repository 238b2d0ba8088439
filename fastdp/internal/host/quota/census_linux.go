package quota

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

// This file counts the entries of the conntrack table, and decides which of them to delete.
//
// A full table does not always refuse a new connection. The kernel first searches eight hash buckets for an entry that
// is not "assured", and recycles that entry (early_drop in nf_conntrack_core.c). TCP entries are assured from the end of
// the handshake, even in TIME_WAIT. UDP entries are assured by a further packet after the first reply, which on newer
// kernels must come at least two seconds after the start. ICMP entries are never assured.
//
// If that search fails, the kernel drops the packet. Its garbage collector, which may not run for another minute, then
// also deletes closed and half-closed TCP connections until the table is 95 % full.

// A state classifies connections by the harm that the loss of their entries does.
type state uint8

const (
	closed     state = iota // a TCP connection in TIME_WAIT or CLOSE
	stale                   // not assured, and silent for more than staleAfter
	answered                // not assured, and has had a reply, like a finished DNS query
	halfClosed              // a TCP connection that has seen a FIN
	unanswered              // not assured, and waits for a reply or for the end of its handshake
	open                    // assured
)

// staleAfter is longer than nearly all round trips, and than the time after which TCP repeats its SYN.
const staleAfter = 2 * time.Second

func stateOf(e *conntrack.Entry, timeouts conntrack.Timeouts) state {
	switch {
	case e.Closed():
		return closed
	case e.HalfClosed():
		return halfClosed
	case e.Status&conntrack.StatusAssured != 0:
		return open
	case timeouts.Idle(e) > staleAfter:
		return stale
	case e.Replied && !e.Opening():
		return answered
	}
	return unanswered
}

// A holding stands for a workload's entries in one state. The zero Workload has the entries without an owner.
type holding struct {
	Workload
	state
}

// holdings is a census of the conntrack table that tells the states apart.
type holdings struct {
	capacity, buckets int
	held              map[holding]int
}

// count returns a census of the entries in the given states.
func (h holdings) count(states ...state) census {
	c := census{capacity: h.capacity, used: map[Workload]int{}}
	for key, n := range h.held {
		switch {
		case !slices.Contains(states, key.state):
		case key.Workload == Workload{}:
			c.unowned += n
		default:
			c.used[key.Workload] += n
		}
	}
	return c
}

func (h holdings) all() census { return h.count(closed, stale, answered, halfClosed, unanswered, open) }

// recyclable returns the number of entries that are not assured.
func (h holdings) recyclable() int { return h.count(stale, answered, unanswered).total() }

// kernelRecycles reports whether the kernel can be left to make room by itself.
//
// Each entry is in two buckets, so the kernel's search fails with a probability of about exp(-16 * recyclable / buckets).
// That is 0.03 % for half of a table with the default of one bucket for each entry. If nf_conntrack_max has been lowered,
// the buckets decide, and a third of them gives 0.5 %.
func (h holdings) kernelRecycles() bool {
	return h.recyclable() >= max(h.capacity/2, h.buckets/3)
}

// allowance returns the number of new connections per second that the table can take without harm to anybody.
func (h holdings) allowance() float64 {
	// The Keeper can make room once in each sweepInterval.
	room := h.capacity - h.count(open).total()
	room = min(room, h.capacity-roomyMark.of(h.capacity))
	swept := float64(room) / sweepInterval(h.capacity).Seconds()

	// The kernel's search would fail more than once in 50 times.
	recyclable := h.recyclable()
	if recyclable < h.buckets/4 {
		return swept
	}

	// The kernel ignores the age of the entries that it recycles, so it also hits the handshakes and queries of
	// neighbours. At this rate, an entry lasts a second on average, and a round trip of 20 ms fails once in 50 times.
	return max(swept, float64(recyclable))
}

// A sweepStep deletes the entries in one state, if the earlier steps have left the table above a mark.
type sweepStep struct {
	above    mark
	state    state
	anyOwner bool // otherwise only the workloads above their shares lose entries
}

// sweepSteps is ordered by the harm that the steps do. They spare the open connections.
var sweepSteps = []sweepStep{
	{above: busyMark, state: closed},
	{above: releaseMark, state: stale},
	{above: releaseMark, state: closed, anyOwner: true},
	{above: limitMark, state: answered},
	{above: limitMark, state: stale, anyOwner: true},
	{above: limitMark, state: halfClosed},
	{above: limitMark, state: unanswered},
}

// skips reports whether a step must be omitted in a table that has a total number of entries, after the victims so far.
func (h holdings) skips(step sweepStep, total int, victims map[holding]int, strained bool) bool {
	if total <= step.above.of(h.capacity) {
		return true
	}
	if !step.anyOwner {
		return false
	}
	if step.state == closed {
		return strained
	}

	// A bystander may still get a slow reply, so its entries go only if that makes a limit unnecessary.
	for key, held := range h.held {
		if key.state == step.state {
			total -= held - victims[key]
		}
	}
	return total > releaseMark.of(h.capacity)
}

// sweep returns how many entries of each holding to delete, and a census of the entries that then compete for the table.
//
// If the table is strained, the closed connections of workloads within their shares are kept. They show how much room
// those workloads need, which the larger workloads then have to give up.
func (h holdings) sweep(strained bool) (victims map[holding]int, rest census) {
	victims = map[holding]int{}
	if h.kernelRecycles() {
		return victims, h.count(open)
	}

	rest = h.all()
	excess := rest.excess(roomyMark)
	if len(excess) == 0 { // the table has room, or the host has filled it by itself
		return victims, rest
	}

	total := rest.total()
	for _, step := range sweepSteps {
		if h.skips(step, total, victims, strained) {
			continue
		}

		for key, held := range h.held {
			n := min(held-victims[key], total-roomyMark.of(h.capacity))
			if !step.anyOwner {
				n = min(n, excess[key.Workload])
			}
			if key.state != step.state || n <= 0 {
				continue
			}

			victims[key] += n
			excess[key.Workload] -= n
			total -= n
			if key.Workload == (Workload{}) {
				rest.unowned -= n
			} else {
				rest.used[key.Workload] -= n
			}
		}
	}
	return victims, rest
}

// owners attributes conntrack entries to workloads.
type owners struct {
	workloads map[netip.Addr]Workload
	host      map[netip.Addr]bool
}

func newOwners(interfaces []Interface) (o owners, err error) {
	o.workloads = map[netip.Addr]Workload{}
	for _, i := range interfaces {
		for _, addr := range i.Addrs {
			o.workloads[addr] = i.Workload
		}
	}
	o.host, err = conntrack.HostAddrs(0)
	return o, err
}

// of returns the client of a connection, or the server if the client is on another machine. The connections that
// the host itself opens have no owner, for which of returns the zero Workload.
func (o owners) of(e *conntrack.Entry) Workload {
	client := e.Original.Source.Addr()
	w, owned := o.workloads[client]
	if owned || o.host[client] {
		return w
	}
	return o.workloads[e.Reply.Source.Addr()]
}
