package ipam

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
)

// maxDelayed limits the addresses in a reuseDelay, because each allocation reads the whole list and each
// Free stores it. The limit covers one Free per second with a delay of an hour.
const maxDelayed = 4096

// A reuseDelay implements [Config.ReuseAfter] for both kinds of allocator. It lists the addresses that
// were freed less than that time ago, and adds them to the [Preference] of each allocation. Such a
// delayed address still counts as free. If it is allocated anyway, its entry is harmless and stays.
//
// Times are durations since the allocator has started, so a wrong wall clock cannot end a delay.
type reuseDelay struct {
	length time.Duration // zero disables the list
	freed  []freedAddr   // oldest first
}

// add begins the delay of some addresses, and reports whether the delay is enabled.
func (d *reuseDelay) add(now time.Duration, ips ...netip.Addr) bool {
	if d.length == 0 {
		return false
	}

	again := setOf(ips)
	d.freed = slices.DeleteFunc(d.freed, func(f freedAddr) bool { return again[f.ip] })
	for _, ip := range ips {
		d.freed = append(d.freed, freedAddr{ip, now})
	}
	d.freed = d.freed[max(len(d.freed)-maxDelayed, 0):]
	return true
}

// expire drops the addresses whose delay has ended, and reports whether there were any.
func (d *reuseDelay) expire(now time.Duration) bool {
	before := len(d.freed)
	for len(d.freed) > 0 && now-d.freed[0].at >= d.length {
		d.freed = d.freed[1:]
	}
	return len(d.freed) < before
}

// addrs returns the delayed addresses, oldest first.
func (d *reuseDelay) addrs() (list []netip.Addr) {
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
	return slices.ContainsFunc(d.freed, func(f freedAddr) bool { return r.Contains(addr.FromNetip(f.ip)) })
}

func setOf(ips []netip.Addr) map[netip.Addr]bool {
	set := make(map[netip.Addr]bool, len(ips))
	for _, ip := range ips {
		set[ip] = true
	}
	return set
}

// withhold removes addresses from the free set, so that a search passes over them while its other rules
// still apply. It returns the addresses that were free. The caller must pass them to putBack after the search.
func (p *pool) withhold(ips []netip.Addr) (withheld []addr.Addr) {
	for _, ip := range ips {
		if a := addr.FromNetip(ip); p.free.Contains(a) {
			p.free.Remove(addr.Single(a))
			withheld = append(withheld, a)
		}
	}
	return withheld
}

// putBack undoes withhold.
func (p *pool) putBack(withheld []addr.Addr) {
	for _, a := range withheld {
		p.free.Add(addr.Single(a))
	}
}
