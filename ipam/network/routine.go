package network

import (
	"encoding/json"
	"reflect"
	"strings"

	"github.com/overweave/overweave/internal/link/optional"
)

// maxRoutineRecord limits the records that isRoutine decodes, because the broadcast waits meanwhile.
const maxRoutineRecord = 16 << 10

// isRoutine reports whether a write to the map can reach a leaf late. That is the case only for new backends.
// Networks, removals and routes decide who may talk to whom. A peer that was refused a lease waits only briefly
// for the virtual address, and then allocates a second address.
func isRoutine(c optional.Change) bool {
	name, ok := strings.CutPrefix(c.Key, peerKey)
	if !ok || strings.Contains(name, "/") {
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
	return after.extends(before)
}

// extends reports whether a record differs from an earlier record only by additional backends. A
// change of a backend's readiness does not count as an addition.
func (p peerRecord) extends(before peerRecord) bool {
	present := make(map[Backend]bool, len(p.Backends))
	for _, b := range p.Backends {
		present[b] = true
	}
	for _, b := range before.Backends {
		if !present[b] {
			return false
		}
	}

	p.Backends = before.Backends
	return reflect.DeepEqual(p, before)
}
