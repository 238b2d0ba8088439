package ipam

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/space"
)

// maxDelayed limits the addresses in a reuseDelay, because each Free stores the whole list.
// The limit covers one Free per second with a delay of an hour.
const maxDelayed = 4096

// A reuseDelay implements [Config.ReuseAfter] for both kinds of allocator. It lists the addresses that
// were freed less than that time ago, and adds them to the [Preference] of each allocation. Such a
// delayed address still counts as free. If it is allocated anyway, its entry is harmless and stays.
//
// Times are durations since the allocator has started, so a wrong wall clock cannot end a delay.
type reuseDelay struct {
	length time.Duration // zero disables the list
	freed  []freedAddr   // oldest first
	set    space.Set     // the same addresses
}

// add begins the delay of some addresses, and reports whether the delay is enabled.
func (d *reuseDelay) add(now time.Duration, ips ...netip.Addr) bool {
	if d.length == 0 {
		return false
	}

	for _, ip := range ips {
		if d.set.Contains(addr.FromNetip(ip)) {
			d.dropEntry(ip)
		}
		d.freed = append(d.freed, freedAddr{ip, now})
		d.set.Add(rangeOfOne(ip))
	}
	for len(d.freed) > maxDelayed {
		d.dropOldest()
	}
	return true
}

// dropEntry removes an address from the list, but not from the set. It searches from the end, because an address
// is mostly freed again after its last owner has returned.
func (d *reuseDelay) dropEntry(ip netip.Addr) {
	for i, f := range slices.Backward(d.freed) {
		if f.ip == ip {
			d.freed = slices.Delete(d.freed, i, i+1)
			return
		}
	}
}

func (d *reuseDelay) dropOldest() {
	d.set.Remove(rangeOfOne(d.freed[0].ip))
	d.freed = d.freed[1:]
}

// expire drops the addresses whose delay has ended, and reports whether there were any.
func (d *reuseDelay) expire(now time.Duration) bool {
	before := len(d.freed)
	for len(d.freed) > 0 && now-d.freed[0].at >= d.length {
		d.dropOldest()
	}
	return len(d.freed) < before
}

// addrs returns the delayed addresses, oldest first.
func (d *reuseDelay) addrs() (list []netip.Addr) {
	list = slices.Grow(list, len(d.freed))
	for _, f := range d.freed {
		list = append(list, f.ip)
	}
	return list
}

// apply returns p with the delayed addresses at the front of Avoid. The caller's own addresses are thus
// allocated last, and in the caller's order, even if they are also delayed.
func (d *reuseDelay) apply(p Preference) Preference {
	if len(d.freed) == 0 {
		return p
	}

	listed := setOf(p.Avoid)
	others := slices.DeleteFunc(d.addrs(), func(ip netip.Addr) bool { return listed[ip] })
	p.Avoid = append(others, p.Avoid...)
	return p
}

// overlaps reports whether r contains a delayed address.
func (d *reuseDelay) overlaps(r addr.Range) bool {
	_, found := d.set.First(r)
	return found
}

func setOf(ips []netip.Addr) map[netip.Addr]bool {
	set := make(map[netip.Addr]bool, len(ips))
	for _, ip := range ips {
		set[ip] = true
	}
	return set
}

// withhold removes the delayed addresses and some further addresses from the free set, so that a search passes over
// them while its other rules still apply. It returns the ranges that were free. The caller must pass them to putBack
// after the search.
func (p *pool) withhold(further ...netip.Addr) (withheld []addr.Range) {
	take := func(r addr.Range) {
		withheld = slices.AppendSeq(withheld, p.free.Within(r))
		p.free.Remove(r)
	}

	for r := range p.delay.set.Within(p.universe) {
		take(r)
	}
	for _, ip := range further {
		take(rangeOfOne(ip))
	}
	return withheld
}

// putBack undoes withhold.
func (p *pool) putBack(withheld []addr.Range) {
	for _, r := range withheld {
		p.free.Add(r)
	}
}
