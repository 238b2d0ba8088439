package network

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/overweave/overweave/mesh/gossip"
)

// maxRoutineRecord limits the records that isRoutine decodes, because the broadcast waits meanwhile.
const maxRoutineRecord = 16 << 10

// isRoutine reports whether a write to the map can reach a leaf late. That is the case only for new backends
// of services that work without them. Networks, removals and routes decide who may talk to whom. A peer that was
// refused a lease waits only briefly for the virtual address, and then allocates a second address.
func (t *serviceTable) isRoutine(c gossip.MapWrite) bool {
	name, ok := strings.CutPrefix(c.Key, peerKey)
	if !ok {
		return false
	}
	if strings.Contains(name, "/"+amendmentInfix) && len(c.Value) <= maxRoutineRecord {
		a, ok := parseAmendment([]byte(c.Value))
		return ok && len(a.Removed) == 0 && t.worksWithout(a.Added)
	}
	if strings.Contains(name, "/") {
		return false
	}

	// The first record of a run is urgent, because the peer's backends and routes are suspect without it.
	if !c.Replaces || max(len(c.Old), len(c.Value)) > maxRoutineRecord {
		return false
	}

	var before, after peerRecord
	if json.Unmarshal([]byte(c.Old), &before) != nil || json.Unmarshal([]byte(c.Value), &after) != nil {
		return false
	}
	return after.extends(before) && t.worksWithout(after.backendsNotIn(before))
}

// worksWithout reports whether the service of each new backend has another backend that is ready, and whose peer
// is not suspect. The table may have the new backends already.
func (t *serviceTable) worksWithout(added []Backend) bool {
	isNew := make(map[netip.Addr]bool, len(added))
	for _, b := range added {
		isNew[b.Addr.Addr()] = true
	}
	isOld := func(addr netip.Addr) bool { return !isNew[addr] }

	for _, b := range added {
		if e := t.entry(b.key()); !e.ready || !slices.ContainsFunc(e.Backends, isOld) {
			return false
		}
	}
	return true
}

// backendsNotIn returns the backends that another record lacks.
func (p peerRecord) backendsNotIn(other peerRecord) []Backend {
	known := make(map[Backend]bool, len(other.Backends))
	for _, b := range other.Backends {
		known[b] = true
	}
	return slices.DeleteFunc(slices.Clone(p.Backends), func(b Backend) bool { return known[b] })
}

// extends reports whether a record differs from an earlier record only by additional backends. A
// change of a backend's readiness does not count as an addition.
func (p peerRecord) extends(before peerRecord) bool {
	if removed := before.backendsNotIn(p); len(removed) > 0 {
		return false
	}

	p.Backends = before.Backends
	p.Edition = before.Edition
	return reflect.DeepEqual(p, before)
}
