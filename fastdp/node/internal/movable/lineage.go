package movable

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// maxLineage limits Record.Lineage, because a platform may reuse an ID for years.
const maxLineage = 16

// forceLead is the number of terms that a forced move skips. The lost hosts may have moved the workload
// without this host's knowledge, and the forced move must supersede those moves too.
const forceLead = 1_000_000

// Birth returns the value of Born for a workload that becomes movable or is taken by force. It is later
// than the value in the known record with the same ID, whatever the clocks say.
func (d *Directory) Birth(id string) int64 {
	return max(time.Now().UnixMilli(), d.Get(id).Born+1)
}

// successor returns the first record of a workload that takes the ID over from r, which may be zero.
func (r Record) successor(att workload.Record) Record {
	return Record{
		ID:       att.ID,
		Born:     att.Born,
		Lineage:  r.lineageWith(att.Born),
		Term:     r.Term,
		Since:    att.Born,
		Identity: IdentityOf(att),
	}
}

// forced returns r for a forced move. The new value of Born keeps the incoming devices of other hosts from
// starting another term, because they may hold the lost copy.
//
// The term follows the clock, so that the later of two forced moves wins even if its host has missed or
// forgotten the earlier move.
func (r Record) forced(born int64) Record {
	now := uint64(max(time.Now().UnixMicro(), 0))

	r.Lineage = r.lineageWith(born)
	r.Born = born
	r.Term = max(r.Term+forceLead, now)
	return r
}

// lineageWith returns the lineage for a record that replaces r.
func (r Record) lineageWith(born int64) []int64 {
	lineage := slices.Concat(r.Lineage, []int64{r.Born, born})
	lineage = slices.DeleteFunc(lineage, func(b int64) bool { return b == 0 })
	slices.Sort(lineage)
	lineage = slices.Compact(lineage)

	return lineage[max(0, len(lineage)-maxLineage):]
}

// succeeds reports whether r describes a later life of a workload with another value of Born: the workload
// has been taken by force, or was detached before its ID was used again.
func (r Record) succeeds(att workload.Record) bool {
	if slices.Contains(r.Lineage, att.Born) {
		return true
	}

	// Two hosts may have forced the same workload without knowing of each other.
	wasForced := r.Term > forceLead
	if wasForced && r.Live() && r.SameInterface(IdentityOf(att)) {
		return true
	}

	// Without a complete lineage, only the age is left. That is too little to stop a running workload,
	// unless somebody has used force.
	switch {
	case len(r.Lineage) == 0:
		return r.Born > att.Born && (wasForced || att.Phase != workload.Running)
	case len(r.Lineage) >= maxLineage:
		return att.Born < r.Lineage[0] && att.Phase != workload.Running
	}
	return false
}
