package ipam

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/wire"
)

// recentFor is how long a freed address counts towards the peak use of its subnet. It covers a leaf
// that stops its workloads in the morning and is switched off at night.
const recentFor = 24 * time.Hour

// recentUse records by how much the use of each small subnet has fallen from its recent peak. Freeing an
// address adds an entry, and allocating an address removes one. The entries name the freed addresses, because
// a workload that starts again may ask for its previous address. The zero value is empty.
type recentUse struct {
	freed map[netip.Prefix][]freedAddr // by subnet, oldest first

	// clock counts the ticks of this run. A wrong wall clock, or the time for which the host is switched
	// off, must not expire the entries.
	clock time.Duration
}

// A freedAddr is an entry of [recentUse] or [reuseDelay].
type freedAddr struct {
	ip netip.Addr
	at time.Duration // since the start of this run; negative if a previous run has freed the address
}

// noteFreed records that an owner has freed an address, which has the prefix length of its subnet.
func (u *recentUse) noteFreed(p netip.Prefix) {
	u.add(p, u.clock)
}

func (u *recentUse) add(p netip.Prefix, at time.Duration) {
	if u.freed == nil {
		u.freed = make(map[netip.Prefix][]freedAddr)
	}

	subnet := p.Masked()
	others := slices.DeleteFunc(u.freed[subnet], func(f freedAddr) bool { return f.ip == p.Addr() })
	u.freed[subnet] = append(others, freedAddr{p.Addr(), at})
}

// noteAllocated records a new allocation. It removes the entry for that address, or else the oldest entry.
func (u *recentUse) noteAllocated(p netip.Prefix) {
	subnet := p.Masked()
	list := u.freed[subnet]
	if len(list) == 0 {
		return
	}

	i := max(slices.IndexFunc(list, func(f freedAddr) bool { return f.ip == p.Addr() }), 0)
	u.freed[subnet] = slices.Delete(list, i, i+1)
}

// tick advances the clock, and drops the entries that have expired.
func (u *recentUse) tick() {
	u.clock += tick
	for subnet, list := range u.freed {
		for len(list) > 0 && u.clock-list[0].at >= recentFor {
			list = list[1:]
		}

		u.freed[subnet] = list
		if len(list) == 0 {
			delete(u.freed, subnet)
		}
	}
}

// save returns the entries for the store. A host may restart its daemon, or boot and shut down again,
// before its workloads start.
func (u *recentUse) save() (saved []wire.Freed) {
	for _, subnet := range slices.SortedFunc(maps.Keys(u.freed), netip.Prefix.Compare) {
		for _, f := range u.freed[subnet] {
			saved = append(saved, wire.Freed{Addr: netip.PrefixFrom(f.ip, subnet.Bits()), Age: u.clock - f.at})
		}
	}
	return saved
}

// restore loads the result of save.
func (u *recentUse) restore(saved []wire.Freed) {
	for _, f := range saved {
		u.add(f.Addr, u.clock-f.Age)
	}
}
