package routing

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	// probeInterval is the time between rounds of probes. The kernel repeats an ARP request at the same rate.
	probeInterval = time.Second
	// responseTime is long enough for a neighbour on a LAN to respond to a probe.
	responseTime = 20 * time.Millisecond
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
// responded before. It has three states:
//
//   - Watching: the monitor reads the neighbour table, and probes only the other gateways.
//   - Testing: the link looks broken, so the monitor probes the witnesses in rounds.
//   - Silent: nothing has responded for silentRounds. The rounds continue, so that the monitor notices a repair.
//
// A response from any neighbour returns the monitor to watching.
type linkMonitor struct {
	// The neighbours that have responded, the latest first. The kernel forgets them when they stop responding.
	gateways, machines []device.Neighbour

	lastProbe time.Time
	rounds    int          // rounds of the present test; 0 while the monitor is watching
	began     time.Time    // when the test began
	wanted    []netip.Addr // the addresses that were unresolved when the test began
}

// linkUse says how the routes use a link.
type linkUse struct {
	active   bool         // the host is the active gateway of such a route
	gateways []netip.Addr // the addresses of the other gateways on the link
}

func (l *linkMonitor) watching() bool { return l.rounds == 0 }
func (l *linkMonitor) silent() bool   { return l.rounds > silentRounds }

// paired reports whether another gateway has responded on the link. Until then, a gateway's silence means nothing,
// because the switch may isolate the gateways from each other.
func (l *linkMonitor) paired() bool { return len(l.gateways) > 0 }

// observe takes the link's part of the neighbour table, and returns the addresses to probe now.
func (l *linkMonitor) observe(now time.Time, table []device.Neighbour, use linkUse) (probes []netip.Addr) {
	l.learn(table, use.gateways)
	works := l.hasResponse(now, table)
	if works {
		l.rounds = 0
	}
	if now.Sub(l.lastProbe) < probeInterval {
		return nil // other events cause checks too, and must not speed up the rounds
	}
	switch {
	case !l.watching():
		probes = l.nextRound(use)
	case use.active && !works:
		// Only the active gateway begins a test. A standby carries no traffic, so it could not tell a dead link
		// from a dead gateway.
		probes = l.investigate(now, unresolved(table, use.gateways), use)
	case !l.paired():
		probes = use.gateways // find out whether the gateways see each other
	}
	if len(probes) > 0 {
		l.lastProbe = now
	}
	return probes
}

// investigate handles a link on which nothing has responded lately, and which is therefore either idle or broken. It
// begins a test if the link looks broken, and returns the addresses to probe. wanted lists the addresses that
// traffic is waiting for.
func (l *linkMonitor) investigate(now time.Time, wanted []netip.Addr, use linkUse) []netip.Addr {
	// Stuck traffic suggests a broken link, but the kernel needs up to a minute to notice that a neighbour in use
	// is gone. A paired gateway is a quicker signal, provided that a machine can confirm its silence.
	witnesses := l.witnesses(use)
	trafficStuck := len(wanted) > 0 && len(witnesses) > 0
	canConfirm := l.paired() && len(l.machines) > 0
	if !trafficStuck && !canConfirm {
		return use.gateways
	}
	l.rounds, l.began, l.wanted = 1, now, wanted
	return witnesses[:1] // one response ends the test, and this leaves sleeping machines alone
}

// nextRound counts a round without a response, and returns all addresses that could prove that the link works.
func (l *linkMonitor) nextRound(use linkUse) []netip.Addr {
	l.rounds = min(l.rounds+1, silentRounds+1)
	return append(l.witnesses(use), l.wanted...)
}

// witnesses returns the addresses that are expected to respond, starting with the other gateways.
func (l *linkMonitor) witnesses(use linkUse) []netip.Addr {
	list := slices.Clone(use.gateways)
	for _, n := range l.machines {
		list = append(list, n.Addr)
	}
	return list
}

// hasResponse reports whether a neighbour has responded since the test began, or else within freshTime.
func (l *linkMonitor) hasResponse(now time.Time, table []device.Neighbour) bool {
	maxAge := freshTime
	if !l.watching() {
		maxAge = now.Sub(l.began) + probeInterval // the kernel rounds the age
	}
	return slices.ContainsFunc(table, func(n device.Neighbour) bool { return n.Resolved && n.Age < maxAge })
}

// learn sorts the table by age, and remembers the neighbours that have responded.
func (l *linkMonitor) learn(table []device.Neighbour, gateways []netip.Addr) {
	slices.SortStableFunc(table, func(a, b device.Neighbour) int { return cmp.Compare(a.Age, b.Age) })
	all := slices.Concat(table, l.gateways, l.machines)
	l.gateways, l.machines = nil, nil
	for _, n := range all {
		list := &l.machines
		if slices.Contains(gateways, n.Addr) {
			list = &l.gateways
		}
		listed := slices.ContainsFunc(*list, func(other device.Neighbour) bool { return other.Addr == n.Addr })
		if n.Resolved && !listed && len(*list) < maxWitnesses {
			*list = append(*list, n)
		}
	}
}

// unresolved returns the addresses that the kernel has recently failed to resolve, except for the other gateways.
func unresolved(table []device.Neighbour, gateways []netip.Addr) (list []netip.Addr) {
	for _, n := range table {
		if !n.Resolved && n.Age <= checkInterval && !slices.Contains(gateways, n.Addr) {
			list = addWitness(list, n.Addr)
		}
	}
	return list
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

// silence reports whether the links to all next hops of a route are silent, and whether that justifies a failover.
//
// One silent witness may just be a dead machine on a healthy LAN, so a failover needs two witnesses that have
// responded before. They are counted by MAC address, because a machine can have several IP addresses. A silent
// router is enough by itself, because the route depends on it.
func (m *Manager) silence(hops []device.NextHop) (silent, conclusive bool) {
	macs := map[string]bool{}
	for _, hop := range hops {
		l := m.links[hop]
		if !l.silent() {
			return false, false
		}
		for _, n := range slices.Concat(l.gateways, l.machines) {
			macs[n.MAC] = true
		}
		conclusive = conclusive || hop.Router || len(macs) >= 2
	}
	return len(hops) > 0, conclusive
}

// nextCheck returns the time until the monitors need the next check.
func (m *Manager) nextCheck() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	wait := checkInterval
	for _, l := range m.links {
		if l.watching() && !l.paired() && time.Since(l.lastProbe) < responseTime {
			return responseTime // record a new gateway's response before the kernel can forget it
		}
		if !l.watching() && !l.silent() {
			wait = probeInterval
		}
	}
	return wait
}
