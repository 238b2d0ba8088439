// Package floodsplit lets an Open vSwitch datapath and the switch agree on which of them sends a
// flooded frame to which next hop.
//
// The kernel sends a flooded frame into its tunnels, and passes one copy to user space for the
// remaining next hops. By the time the copy is read, a hop may have moved between a tunnel and a
// link in user space. If user space consulted the current paths, that hop would get the frame twice
// or not at all. User space therefore sends the copy to exactly the [Hops] that the flow left to it.
//
// An upcall carries these hops with the frame. The switch's port is faster, but carries only the
// frame, so a [Table] records one set of hops for each destination address. When the set changes,
// flows use upcalls until the frames of the old set have drained from the port.
package floodsplit

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// DrainTime is the minimum time that a record is kept after its hops have become outdated. It
	// covers the update of the flows and the wait in the port's queue, which both take milliseconds.
	DrainTime = time.Second

	// maxRecords bounds the memory that containers can occupy by sending to many groups. Frames to
	// further groups use upcalls.
	maxRecords = 4096
)

var broadcast = overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// A SendFunc sends a flooded frame that entered the overlay at src to the given hops. It must not
// retain the frame.
type SendFunc func(src peer.Name, hops Hops, frame []byte)

// A Table connects a datapath to its switch. It is safe for concurrent use, and the zero value is
// empty.
type Table struct {
	send atomic.Pointer[SendFunc]

	mu      sync.RWMutex
	records map[overlay.MAC]record
}

type record struct {
	hops     Hops
	outdated time.Time // when a claim for other hops was first refused; zero if the hops are current
}

// SetSender registers the switch's function for [Table.Send].
func (t *Table) SetSender(send SendFunc) { t.send.Store(&send) }

// Send passes the frame of an upcall to the switch. Without a switch, it drops the frame.
func (t *Table) Send(src peer.Name, hops Hops, frame []byte) {
	if send := t.send.Load(); send != nil {
		(*send)(src, hops, frame)
	}
}

// keyOf returns the key of the record for a destination. Frames to unknown unicast addresses and to
// solicited-node groups go wherever broadcasts go, and are too diverse for a record each.
func keyOf(dst overlay.MAC) overlay.MAC {
	unicast := dst[0]&1 == 0
	solicitedNode := [3]byte(dst[:]) == [3]byte{0x33, 0x33, 0xff}
	if unicast || solicitedNode {
		return broadcast
	}

	return dst
}

// Claim reports whether the datapath may output frames for dst to the switch's port, for the switch
// to send them to hops. If not, the datapath has to use upcalls until [Table.Expire] returns true.
func (t *Table) Claim(dst overlay.MAC, hops Hops, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	key := keyOf(dst)
	r, exists := t.records[key]
	if exists && r.hops != hops {
		if r.outdated.IsZero() {
			r.outdated = now
			t.records[key] = r
		}
		return false
	}
	if !exists && len(t.records) >= maxRecords {
		return false
	}

	if t.records == nil {
		t.records = map[overlay.MAC]record{}
	}
	t.records[key] = record{hops: hops}
	return true
}

// Lookup returns the hops for a flooded frame that the switch has read from its port. ok is false
// if no datapath has claimed the destination.
func (t *Table) Lookup(dst overlay.MAC) (hops Hops, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	r, ok := t.records[keyOf(dst)]
	return r.hops, ok
}

// Expire removes the records that have been outdated for [DrainTime]. It reports whether it has
// removed any, in which case the claims that were refused may now succeed.
func (t *Table) Expire(now time.Time) (removed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for key, r := range t.records {
		if !r.outdated.IsZero() && now.Sub(r.outdated) >= DrainTime {
			delete(t.records, key)
			removed = true
		}
	}
	return removed
}

// Prune removes the records of the groups for which hasFlows returns false. hasFlows must not call
// the Table.
func (t *Table) Prune(hasFlows func(group overlay.MAC) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for key := range t.records {
		// Address resolution uses the record for broadcasts without having a flow.
		if key != broadcast && !hasFlows(key) {
			delete(t.records, key)
		}
	}
}
