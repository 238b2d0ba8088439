package routing

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/host/device"
)

const (
	// probeInterval is the time between rounds of probes. The kernel repeats an ARP request at the same rate.
	probeInterval = time.Second
	// silentRounds is the number of rounds without a response after which a link is silent. The kernel sends three
	// unicast requests before it falls back to a broadcast, which also finds a neighbour with a new MAC address.
	silentRounds = 6
	// freshTime is how long a response proves that a link works. It ends before the next periodic check.
	freshTime = checkInterval - probeInterval
	// maxWitnesses limits each kind of address that is probed: neighbours, gateways and unresolved addresses.
	maxWitnesses = 8
)

// A linkMonitor detects a link that has a carrier but no longer leads to its subnet, as happens to a virtual machine
// or to a switch port in the wrong VLAN.
//
// An address that does not respond may just be unused, and a link without traffic may just be idle. The monitor
// therefore probes witnesses, which are expected to respond: the other gateways, and the neighbours that have
// responded before. The link is silent if no witness responds, and stays silent until any neighbour responds.
type linkMonitor struct {
	known  []netip.Addr // neighbours that have responded, the latest first; the kernel forgets them
	wanted []netip.Addr // the addresses that were unresolved when the probing began
	paired bool         // another gateway has responded

	rounds      int // without a response; 0 while the monitor is not probing
	began, last time.Time
}

// linkUse says how the routes use a link.
type linkUse struct {
	active   bool         // the host is the active gateway of such a route
	gateways []netip.Addr // the addresses of the other gateways on the link
}

func (l *linkMonitor) silent() bool  { return l.rounds > silentRounds }
func (l *linkMonitor) probing() bool { return l.rounds > 0 && !l.silent() }

// observe takes the link's part of the neighbour table, and returns the addresses to probe now.
func (l *linkMonitor) observe(now time.Time, table []device.Neighbour, use linkUse) []netip.Addr {
	fresh := freshTime
	if l.rounds > 0 {
		fresh = now.Sub(l.began) + probeInterval // the kernel rounds the age
	}
	responded, unresolved := l.learn(table, use.gateways, fresh)
	if responded {
		l.rounds = 0
	}
	switch {
	case responded && l.paired:
		return nil
	case now.Sub(l.last) < probeInterval:
		return nil
	case l.rounds == 0 && !use.active: // a standby carries no traffic, so it could not tell a dead link from a dead gateway
		return nil
	}
	if l.last = now; responded {
		return use.gateways // the link works, so this is the time to find out whether the gateways see each other
	}
	witnesses := slices.Concat(use.gateways, l.known)
	if l.rounds > 0 {
		l.rounds = min(l.rounds+1, silentRounds+1)
		return slices.Concat(witnesses, l.wanted)
	}
	// The kernel needs up to a minute to notice that a neighbour in use is gone. If there are two kinds of
	// witnesses that have responded before, the monitor does not wait for that.
	if len(unresolved) > 0 && len(witnesses) > 0 || l.paired && len(use.gateways) > 0 && len(l.known) > 0 {
		l.rounds, l.began, l.wanted = 1, now, unresolved
		return witnesses[:1] // one response is enough, and this leaves sleeping machines alone
	}
	return use.gateways
}

// learn remembers the neighbours that have responded. It reports whether a neighbour has responded within the
// duration fresh, and returns the addresses that the kernel has recently failed to resolve.
func (l *linkMonitor) learn(table []device.Neighbour, gateways []netip.Addr, fresh time.Duration) (responded bool, unresolved []netip.Addr) {
	slices.SortStableFunc(table, func(a, b device.Neighbour) int { return cmp.Compare(a.Age, b.Age) })
	var known []netip.Addr
	for _, n := range table {
		responded = responded || n.Resolved && n.Age < fresh
		switch {
		case slices.Contains(gateways, n.Addr):
			l.paired = l.paired || n.Resolved
		case n.Resolved:
			known = addWitness(known, n.Addr)
		case n.Age <= checkInterval:
			unresolved = addWitness(unresolved, n.Addr)
		}
	}
	for _, addr := range l.known {
		if !slices.Contains(gateways, addr) {
			known = addWitness(known, addr)
		}
	}
	l.known = known
	return responded, unresolved
}

func addWitness(list []netip.Addr, addr netip.Addr) []netip.Addr {
	if len(list) == maxWitnesses || slices.Contains(list, addr) {
		return list
	}
	return append(list, addr)
}

// monitorLinks advances the monitors of the links that the routes use, and drops the other monitors.
func (c checker) monitorLinks(list []assessment) (err error) {
	uses := map[device.NextHop]linkUse{}
	for _, a := range list {
		others, active := c.gateways(a.offer)
		for _, hop := range a.hops {
			use := uses[hop]
			use.active = use.active || active
			for _, g := range others {
				if hop.Prefix.Contains(g.LANAddr) && g.LANAddr != hop.Own {
					use.gateways = addWitness(use.gateways, g.LANAddr)
				}
			}
			uses[hop] = use
		}
	}
	links := map[device.NextHop]*linkMonitor{}
	for hop, use := range uses {
		links[hop] = cmp.Or(c.links[hop], new(linkMonitor))
		table, failed := c.cfg.Machine.Neighbours(hop)
		if failed == nil {
			if addrs := links[hop].observe(time.Now(), table, use); len(addrs) > 0 {
				failed = c.cfg.Machine.ProbeNeighbours(hop, addrs)
			}
		}
		err = errors.Join(err, failed)
	}
	c.links = links
	return err
}

// probing reports whether the next check should follow after probeInterval.
func (m *Manager) probing() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.links {
		if l.probing() {
			return true
		}
	}
	return false
}
