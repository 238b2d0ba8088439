package quota

import (
	"maps"
	"slices"
)

// A mark is a fill level of a table, in 64ths of its capacity.
type mark int

const (
	// The workloads may always fill a table up to floorMark. Otherwise a host that fills the table by itself
	// would cut all of them off.
	floorMark mark = 16
	// A table below roomyMark has room for a burst. Nothing is deleted below this mark.
	roomyMark mark = 48
	// A table above busyMark may soon be full.
	busyMark mark = 56

	// Above limitMark, the workloads that exceed their shares of the conntrack table may not add entries. The mark
	// is high, because nobody suffers until the table is full.
	limitMark mark = 62
	// They stay limited until they fit below releaseMark.
	releaseMark mark = 61
	// Open connections are deleted only above evictMark. A workload that grows slowly is limited before
	// that, and so loses nothing that it has.
	evictMark mark = 63
)

func (m mark) of(capacity int) int { return capacity * int(m) / 64 }

// A census counts the entries of a table.
type census struct {
	capacity int
	used     map[Workload]int
	unowned  int // entries that belong to no workload, and are never limited
}

func (c census) total() int {
	total := c.unowned
	for _, used := range c.used {
		total += used
	}
	return total
}

// excess returns how many entries each workload must give up for the table to fit below a mark. It omits the
// workloads that are within their shares.
func (c census) excess(m mark) map[Workload]int {
	members := map[string][]int{}
	totals := map[string]int{}
	for w, used := range c.used {
		members[w.Network] = append(members[w.Network], used)
		totals[w.Network] += used
	}
	budget := max(m.of(c.capacity)-c.unowned, floorMark.of(c.capacity))
	networkShare := fairShare(slices.Collect(maps.Values(totals)), budget)
	workloadShares := map[string]int{}
	for network, demands := range members {
		workloadShares[network] = fairShare(demands, networkShare)
	}
	excess := map[Workload]int{}
	for w, used := range c.used {
		if share := workloadShares[w.Network]; used > share {
			excess[w] = used - share
		}
	}
	return excess
}

// fairShare returns the max-min fair share of a budget: demands below the share are met, and the other demands
// divide the rest equally. It sorts the demands.
func fairShare(demands []int, budget int) int {
	slices.Sort(demands)
	rest := budget
	for i, demand := range demands {
		if share := rest / (len(demands) - i); demand > share {
			return share
		}
		rest -= demand
	}
	return budget
}
