package quota

import (
	"errors"
	"maps"
	"time"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

const (
	// The kernel does not announce that the conntrack table is filling up, but its size is cheap to read.
	idlePoll = time.Second
	busyPoll = 100 * time.Millisecond // while the table is more than half full

	// recyclingRecount is the time between two censuses while the kernel recycles entries without trouble.
	recyclingRecount = time.Minute
	// throttleHold is how long a workload stays throttled after it has last strained the table.
	throttleHold = 10 * time.Second
)

// sweepInterval returns the time between the censuses of a table that stays full. A census takes about 2 µs for each
// entry, and may use a tenth of a CPU. The interval spans at least two polls, and ends well within the lifetime of a limit.
func sweepInterval(capacity int) time.Duration {
	interval := time.Duration(capacity) * 20 * time.Microsecond
	return min(max(interval, 250*time.Millisecond), lifetime/3)
}

// connectionTable shares the conntrack table. A workload can harm its neighbours in two ways. It can fill the table with
// open connections, and is then limited: it gets no new connections. Or it can add short-lived entries faster than they can
// be removed, which strains the table. It is then throttled to the rate that the table can take.
type connectionTable struct {
	*limits
	filter     filter
	interfaces func() []Interface
	usage      func() (entries, capacity int)
	gauge      conntrack.Gauge

	load      load
	throttled map[Workload]time.Time // when each workload last strained the table
	rate      int                    // the new connections per second that the filter allows each throttled address

	counted   time.Time // of the last census
	lowest    int       // the lowest number of entries since then
	recycling bool      // that census has left the table to the kernel
	allowance float64   // new connections per second, according to that census
}

func newConnectionTable(k *Keeper) *connectionTable {
	t := &connectionTable{
		limits:     &k.connections,
		interfaces: k.cfg.Interfaces,
		throttled:  map[Workload]time.Time{},
	}
	t.usage = t.gauge.Usage
	t.filter = filter{family: nftables.TableFamilyINet, bridge: k.cfg.Bridge, describe: t.describe}
	return t
}

// check reads the size of the table, and takes a census if one is due.
func (t *connectionTable) check() (pause time.Duration, err error) {
	entries, capacity := t.usage()
	t.lowest = min(t.lowest, entries)

	pause = idlePoll
	if entries > capacity/2 && capacity > 0 {
		stats, err := conntrack.ReadStats()
		if err != nil {
			return pause, err
		}
		t.load.sample(time.Now(), entries, stats)
		pause = busyPoll
	} else {
		t.load = load{}
	}

	if t.isCensusDue(entries, capacity) {
		err = t.enforce(capacity)
		t.counted = time.Now()
		t.lowest, _ = t.usage()
	}
	return pause, err
}

func (t *connectionTable) isCensusDue(entries, capacity int) bool {
	age := time.Since(t.counted)
	rested := age >= sweepInterval(capacity)
	if t.filter.present && rested && age >= idlePoll {
		return true
	}
	if capacity == 0 || entries <= busyMark.of(capacity) {
		return false
	}

	// A busy UDP server can keep the table full permanently. The counters reveal refusals and floods without a census.
	if t.recycling && age < recyclingRecount {
		flooded := t.load.rate > t.allowance && !t.filter.present
		return rested && (t.load.refusing || flooded)
	}

	if entries-t.lowest >= capacity/32 {
		return true
	}
	return rested && entries > limitMark.of(capacity)
}

// enforce takes a census, limits or throttles the workloads that exceed their shares, and deletes entries to make room.
func (t *connectionTable) enforce(capacity int) error {
	interfaces := t.interfaces()
	owners, err := newOwners(interfaces)
	if err != nil {
		return err
	}
	timeouts := conntrack.ReadTimeouts()
	holdingOf := func(e *conntrack.Entry) holding { return holding{owners.of(e), stateOf(e, timeouts)} }

	h := holdings{capacity: capacity, buckets: conntrack.Buckets(), held: map[holding]int{}}
	_, err = conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		h.held[holdingOf(e)]++
		return conntrack.Keep
	}})
	if err != nil {
		return err
	}

	victims := t.decide(h)
	blocked := t.block(interfaces) // deleting entries helps even if the kernel cannot have the filter
	if len(victims) == 0 {
		return blocked
	}

	changes, err := conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
		key := holdingOf(e)
		if victims[key] == 0 {
			return conntrack.Keep
		}
		victims[key]--
		return conntrack.Delete
	}})
	t.load.entries -= changes.Total // otherwise the deletions would hide as many new connections
	return errors.Join(blocked, err)
}

// decide chooses the limited and the throttled workloads, and returns how many entries of each holding to delete.
func (t *connectionTable) decide(h holdings) (victims map[holding]int) {
	t.recycling = h.kernelRecycles()
	t.allowance = h.allowance()
	strained := t.isStrained(h)

	// If the kernel refuses connections in spite of a limit, the neighbours need more than a little room.
	target := limitMark
	if t.load.refusing && len(t.limited) > 0 {
		target = busyMark
	}

	victims, rest := h.sweep(strained)
	t.update(rest, limitMark, releaseMark)
	t.throttle(h, strained)
	if rest.total() <= evictMark.of(h.capacity) {
		return victims
	}

	for w, excess := range rest.excess(target) {
		key := holding{w, open}
		if n := min(excess, h.held[key]); n > 0 && t.limited[w] {
			victims[key] = n
		}
	}
	return victims
}

// isStrained reports whether connections arrive faster than the table can take them.
func (t *connectionTable) isStrained(h holdings) bool {
	// A throttled flood runs at about the allowance, and no longer fills the table.
	if len(t.throttled) > 0 {
		return t.load.rate > t.allowance*3/4
	}
	return t.load.rate > t.allowance && h.all().total() > limitMark.of(h.capacity)
}

// throttle updates the throttled workloads.
func (t *connectionTable) throttle(h holdings, strained bool) {
	now := time.Now()
	all := h.all()

	// A limited workload would otherwise overrun the table as soon as it is released.
	for w := range t.limited {
		t.throttled[w] = now
	}

	// A workload that merely holds open connections has no part in the strain.
	for w := range all.excess(roomyMark) {
		shortLived := all.used[w] - h.held[holding{w, open}]
		if strained && shortLived > h.capacity/64 {
			t.throttled[w] = now
		}
	}

	maps.DeleteFunc(t.throttled, func(_ Workload, last time.Time) bool { return now.Sub(last) >= throttleHold })
	t.blame(all, maps.Keys(t.throttled))
}
