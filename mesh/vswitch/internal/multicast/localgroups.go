package multicast

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// MaxGroups limits the number of groups that a peer announces.
	MaxGroups = 512

	// A full table drops its oldest announcements, and those should belong to peers that have left. A peer
	// therefore repeats an unchanged announcement once refreshRank announcements are more recent, but at
	// most once in each refreshInterval.
	refreshRank     = MaxAnnouncers * 3 / 4
	refreshInterval = time.Hour
)

// localGroups tracks the groups that the containers on this host have joined. It has no clock, and is not
// safe for concurrent use.
//
// Groups are keyed by IP address, because several share a MAC address. When a container leaves a group,
// other containers may still be members, so the group is queried and expires early only if nobody responds.
type localGroups struct {
	querier  querier
	disabled bool // snooping is off, so the peer always requests all groups
	hasPort  bool // to send queries
	members  map[netip.Addr]*localGroup
	macs     []overlay.MAC // of members, sorted and never modified; nil after a change
	router   time.Time     // until when a router counts as present
	overflow time.Time     // until when there may be groups that are not in members
	settled  time.Time     // when containers have had time to report after the start

	nextGeneral time.Time
	startup     int // general queries that remain to be sent at the shorter interval

	last   Announcement
	lastAt time.Time // zero if there was no announcement
	again  bool      // the announcement is to be repeated
}

type localGroup struct {
	mac       overlay.MAC
	expires   time.Time
	queries   int // queries that remain to be sent after a container has left
	nextQuery time.Time
}

// start begins to query for members if there is a port. This peer requests all groups until the members
// have had time to respond.
func (g *localGroups) start(q querier, now time.Time, port bool) {
	g.querier, g.hasPort, g.members, g.macs = q, port, map[netip.Addr]*localGroup{}, nil
	g.nextGeneral, g.startup, g.settled = now, robustness, now
	if port {
		g.settled = now.Add(settleTime)
	}
}

// snoop learns from a message of a container of this host. It reports whether [localGroups.tend] has work.
func (g *localGroups) snoop(now time.Time, m membershipMessage) (due bool) {
	if m.fromRouter() && m.src != g.querier.v6 {
		due = !g.routed(now)
		g.router = now.Add(otherQuerierAge)
	}
	m.groups(
		func(group netip.Addr) { due = g.join(now, group) || due },
		func(group netip.Addr) { due = g.leave(now, group) || due })
	return due
}

func (g *localGroups) join(now time.Time, group netip.Addr) (due bool) {
	mac, ok := groupMAC(group)
	if !ok {
		return false
	}
	if m := g.members[group]; m != nil {
		m.expires, m.queries = now.Add(membershipAge), 0
		return false
	}
	if len(g.members) >= MaxGroups {
		due = !now.Before(g.overflow)
		g.overflow = now.Add(membershipAge)
		return due
	}
	g.members[group] = &localGroup{mac: mac, expires: now.Add(membershipAge)}
	g.macs = nil
	return true
}

func (g *localGroups) leave(now time.Time, group netip.Addr) (due bool) {
	m := g.members[group]
	if m == nil || m.queries > 0 || m.expires.Before(now.Add(leaveAge)) {
		return false // unknown, or expiring already
	}
	m.expires, m.queries, m.nextQuery = now.Add(leaveAge), robustness, now
	return true
}

// routed reports whether there is a multicast router at this host.
func (g *localGroups) routed(now time.Time) bool { return now.Before(g.router) }

// tend removes expired members, and returns the queries that are due.
func (g *localGroups) tend(now time.Time) (queries [][]byte) {
	if g.hasPort && !now.Before(g.nextGeneral) {
		queries = g.querier.general()
		g.nextGeneral = now.Add(queryInterval)
		g.startup--
		if g.startup > 0 {
			g.nextGeneral = now.Add(startupInterval)
		}
	}
	for group, m := range g.members {
		switch {
		case !g.hasPort: // containers cannot be asked whether they are still members, so they stay
		case m.queries > 0 && !now.Before(m.nextQuery):
			queries = append(queries, g.querier.specific(group))
			m.queries, m.nextQuery = m.queries-1, now.Add(lastMemberQuery)
			// If the process was stalled, the remaining members still need time to answer.
			if answered := now.Add(2 * lastMemberQuery); m.expires.Before(answered) {
				m.expires = answered
			}
		case !now.Before(m.expires):
			delete(g.members, group)
			g.macs = nil
		}
	}
	return queries
}

// announce returns the current announcement, and whether it has to be sent. Versions follow the clock, so
// that they keep rising across restarts.
func (g *localGroups) announce(now time.Time) (a Announcement, due bool) {
	a = g.current(now)
	if same := sameGroups(a, g.last); same && !g.lastAt.IsZero() && !g.again {
		return a, false
	}
	a.Version = max(g.last.Version, min(g.last.Version, math.MaxUint64-1)+1, uint64(max(now.UnixMilli(), 0)))
	g.last, g.lastAt, g.again = a, now, false
	return a, true
}

// refreshIfOld makes the announcement due if it is in danger of being dropped from a table.
func (g *localGroups) refreshIfOld(known Memberships, now time.Time) {
	if len(known) < refreshRank || now.Sub(g.lastAt) < refreshInterval {
		return
	}

	newer := 0
	for _, a := range known {
		if a.Version > g.last.Version {
			newer++
		}
	}
	g.again = g.again || newer >= refreshRank
}

func (g *localGroups) current(now time.Time) (a Announcement) {
	if g.macs == nil {
		for _, m := range g.members {
			g.macs = append(g.macs, m.mac)
		}
		slices.SortFunc(g.macs, compareMACs)
		g.macs = slices.Compact(g.macs)
	}
	a.Groups = g.macs
	a.All = g.disabled || g.routed(now) || now.Before(g.overflow) || now.Before(g.settled)
	return a
}

// contradicted compares the local announcement with the copy that other peers have, and reports whether it
// has to be repeated. A newer or different copy stems from an earlier run whose clock was ahead.
func (g *localGroups) contradicted(heard Announcement) bool {
	if heard.Version < g.last.Version || heard.Version == g.last.Version && sameGroups(heard, g.last) {
		return false
	}
	g.last.Version, g.again = heard.Version, true
	return !g.lastAt.IsZero()
}
