package dial

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// After an outage a host normally finds the mesh through its configured targets, but those may have left long
// ago. It then falls back to its former neighbours.

const (
	// maxLostAttempts is how many addresses of one list of lost members are dialled at once.
	maxLostAttempts = 8
	// leftGrace is how long a neighbour that has called Leave is still dialled. It may only be restarting, and
	// the first peer of a mesh has no targets through which it could return.
	leftGrace = 2 * time.Minute
	// Former neighbours that have been missing for longAbsence are dialled only every RetryMax, except for
	// the last recentlyLost of them. If the cause is a partition, any one of them leads back to all others.
	longAbsence  = 10 * time.Minute
	recentlyLost = 2
)

// loseNeighbour lists a member as a former neighbour.
func (p *Planner) loseNeighbour(m *member, now time.Time) {
	m.former = true
	m.Lost = now
	p.book[m.Name] = m
	p.book.trim(now)
}

// lostAddresses returns the addresses at which to dial the unreachable former neighbours, in random order of
// the neighbours. It forgets the neighbours that have left for good.
func (p *Planner) lostAddresses() (list []candidate) {
	g, now := p.topo.Graph(), time.Now()
	maps.DeleteFunc(p.book, func(_ peer.Name, m *member) bool { return m.left && now.Sub(m.Lost) > leftGrace })

	// The neighbours of the previous run count too, once the targets have had their turn.
	isLost := func(m *member) bool {
		restored := m.Neighbour && !m.Leaf && !now.Before(p.cutOff.since) && !p.connected(m.Name)
		return (m.former || restored) && !g.Reaches(m.Name) && !p.Revoked(m.Name)
	}
	lost := p.book.sorted(isLost, lastLostFirst)
	latest := slices.Clone(lost[:min(len(lost), recentlyLost)])
	shuffle(lost)

	for _, m := range lost {
		for _, c := range p.addressesOf(m) {
			c.rarely = m.isLongAbsent(now) && !slices.Contains(latest, m)
			list = append(list, c)
		}
	}
	return list
}

// addressesOf returns the addresses at which to dial a lost member. Any of them may belong to a stranger by now.
func (p *Planner) addressesOf(m *member) (list []candidate) {
	if m.Addr.IsValid() {
		c := candidate{name: m.Name, addr: m.Addr, published: m.published, onlyPAKE: !m.Legacy}

		// A neighbour without the PAKE has to be dialled in the ordinary way, or a mesh of Weave Net peers
		// could not recover from a reboot.
		if !m.former {
			c.published = !m.Legacy || !m.Neighbour
			c.quiet = m.Neighbour
		}

		list = append(list, c)
		if m.former && (len(m.Published) == 0 || !p.misleads(c)) {
			return list
		}
	}

	for _, addr := range m.Published {
		if !hasAddr(list, addr) && !p.isOccupied(addr) {
			list = append(list, candidate{name: m.Name, addr: addr, published: true})
		}
	}
	return list
}

// redial starts attempts to the first addresses of lost members that are due, and adds all addresses to known.
// limit is the number of concurrent attempts. Unless urgent is set, retries back off as usual: if the host still has neighbours, the lost peers have
// probably left the cluster.
func (d *targetSet) redial(lost []candidate, limit int, known map[string]bool, urgent bool, now time.Time) (dial []*Target) {
	lost = slices.DeleteFunc(lost, func(c candidate) bool { return known[c.key()] || (!c.published && d.hostAt(c) != nil) })

	free := limit
	for _, c := range lost {
		if t := d.targets[c.key()]; t != nil && t.state == targetAttempting {
			free--
		}
	}

	for _, c := range lost {
		key := c.key()
		if known[key] {
			continue
		}
		known[key] = true

		t := d.targets[key]
		if t == nil {
			t = newTarget(key, c, now)
			d.targets[key] = t
		}
		t.lost = true
		if !t.Direct {
			t.OnlyPAKE = c.onlyPAKE
			t.quiet = c.quiet
		}
		if urgent && !c.rarely && !errors.Is(t.err, reason.ErrOtherCluster) {
			t.interval = min(t.interval, RetryDirectMax) // there may be no other way back
		}

		if len(dial) < free && d.start(t, now) {
			dial = append(dial, t)
		}
	}
	return dial
}
