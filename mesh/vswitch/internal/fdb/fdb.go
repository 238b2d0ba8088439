// Package fdb is the forwarding database of a switch: it learns the peer behind which each MAC address
// lives. It limits how fast a peer may introduce addresses, and tells an address that has moved to this
// host from a frame that a loop has returned.
package fdb

import (
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// maxKept is a quarter of the addresses that the Linux bridge back end offloads. The addresses of
// containers that are long gone thus leave room for new addresses.
const maxKept = 4096

// isUnicast reports whether m can be the source address of a frame.
func isUnicast(m overlay.MAC) bool { return m[0]&1 == 0 && m != overlay.MAC{} }

// An FDB is safe for concurrent use. Only learning a new or moved address takes a lock.
type FDB struct {
	table
	self     peer.Name
	limits   learnLimits
	mobility mobility
}

// New returns the empty FDB of the peer self. It calls changed, without holding a lock, after an address
// has been added, moved or removed.
func New(self peer.Name, changed func(overlay.MAC)) *FDB {
	f := &FDB{self: self}
	f.changed = changed
	f.mobility.init()
	return f
}

// Admit checks a source address before it is learned. probe is true for a loop probe from this host, and
// limited is true if the address is new and its peer has introduced too many addresses.
func (f *FDB) Admit(now time.Time, src overlay.MAC, at peer.Name) (probe, limited bool) {
	if f.mobility.probeReturned(now, src) {
		return true, false
	}
	_, known := f.Lookup(src)
	return false, !known && isUnicast(src) && !f.limits.allow(now, at)
}

// LearnLocal records that an address is on this host. It refuses, and returns false, if the address was
// recently seen at another peer.
func (f *FDB) LearnLocal(now time.Time, src overlay.MAC) bool {
	return !f.mobility.probeReturned(now, src) && f.learn(src, f.self, now, false)
}

// LearnRemote records that an address is at another peer. It ignores a claim that the address is local.
func (f *FDB) LearnRemote(now time.Time, src overlay.MAC, at peer.Name) {
	if at != f.self {
		f.learn(src, at, now, true)
	}
}

// Expire removes the entries that have been idle for longer than MaxAge, apart from the maxKept most
// recent entries of the peers for which keep returns true.
func (f *FDB) Expire(now time.Time, keep func(peer.Name) bool) {
	f.limits.expire(now)
	var kept []time.Duration
	f.removeIf(func(_ overlay.MAC, e *entry) bool {
		aged := e.silence(now) > MaxAge
		if aged && keep(e.peer) {
			kept = append(kept, e.silence(now))
			return false
		}
		return aged
	})
	if slices.Sort(kept); len(kept) > maxKept {
		f.removeIf(func(_ overlay.MAC, e *entry) bool { return e.silence(now) >= kept[maxKept] })
	}
}

// ForgetPeer removes the entries of a peer.
func (f *FDB) ForgetPeer(name peer.Name) {
	f.removeIf(func(_ overlay.MAC, e *entry) bool { return e.peer == name })
}

// ForgetIf removes the entries for which drop returns true.
func (f *FDB) ForgetIf(drop func(mac overlay.MAC, at peer.Name) bool) {
	f.removeIf(func(m overlay.MAC, e *entry) bool { return drop(m, e.peer) })
}
