package overlay

import (
	"math"
	"net/netip"
	"slices"
	"time"
)

const (
	// MaxGroups limits the number of groups that a peer announces. A peer whose containers have
	// joined more groups receives all multicast traffic.
	MaxGroups = 512

	// refreshInterval is how often a peer repeats an unchanged announcement: peers drop the oldest announcements first, which
	// should be those of peers that have left.
	refreshInterval = time.Hour
)

// localGroups has the groups of which stations of this host are members. It has no clock, and is not safe for concurrent use.
//
// Groups are kept by IP address, since several share a MAC address. After a station has left a group others may still be
// members, so the group is queried, and expires early unless one answers.
type localGroups struct {
	querier  querier
	disabled bool // snooping is off, so the peer always requests all groups
	hasPort  bool // to send queries
	members  map[netip.Addr]*localGroup
	router   time.Time // until when a router counts as present
	overflow time.Time // until when there may be groups that are not in members
	settled  time.Time // when stations have had time to report after the start

	nextGeneral time.Time
	startup     int // general queries that remain to be sent at the shorter interval

	said   Announcement
	saidAt time.Time // zero if there was no announcement
	again  bool      // the announcement is to be repeated
}

type localGroup struct {
	mac     MAC
	expires time.Time
	asks    int // queries that remain to be sent after a station has left
	nextAsk time.Time
}

// start begins to query for members, if there is a port. Until they have had time to answer, this peer gets the frames of all
// groups.
func (g *localGroups) start(q querier, now time.Time, port bool) {
	g.querier, g.hasPort, g.members = q, port, map[netip.Addr]*localGroup{}
	g.nextGeneral, g.startup, g.settled = now, robustness, now
	if port {
		g.settled = now.Add(settleTime)
	}
}

// snoop learns from a message of a station of this host. It reports whether [localGroups.tend] has work.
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
		m.expires, m.asks = now.Add(membershipAge), 0
		return false
	}
	if len(g.members) >= MaxGroups {
		due = !now.Before(g.overflow)
		g.overflow = now.Add(membershipAge)
		return due
	}
	g.members[group] = &localGroup{mac: mac, expires: now.Add(membershipAge)}
	return true
}

func (g *localGroups) leave(now time.Time, group netip.Addr) (due bool) {
	m := g.members[group]
	if m == nil || m.asks > 0 || m.expires.Before(now.Add(leaveAge)) {
		return false // unknown, or expiring already
	}
	m.expires, m.asks, m.nextAsk = now.Add(leaveAge), robustness, now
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
		case !g.hasPort: // stations cannot be asked whether they are still members, so they stay
		case m.asks > 0 && !now.Before(m.nextAsk):
			queries = append(queries, g.querier.specific(group))
			m.asks, m.nextAsk = m.asks-1, now.Add(lastMemberQuery)
			// If the process was stalled, the remaining members still need time to answer.
			if answered := now.Add(2 * lastMemberQuery); m.expires.Before(answered) {
				m.expires = answered
			}
		case !now.Before(m.expires):
			delete(g.members, group)
		}
	}
	return queries
}

// announce returns the current announcement; due is false if it was announced already. Versions follow the clock, so that
// they rise over restarts.
func (g *localGroups) announce(now time.Time) (a Announcement, due bool) {
	a = g.current(now)
	if same := a.same(g.said); same && !g.saidAt.IsZero() && !g.again && now.Sub(g.saidAt) < refreshInterval {
		return a, false
	}
	a.Version = max(g.said.Version, min(g.said.Version, math.MaxUint64-1)+1, uint64(max(now.UnixMilli(), 0)))
	g.said, g.saidAt, g.again = a, now, false
	return a, true
}

func (g *localGroups) current(now time.Time) (a Announcement) {
	for _, m := range g.members {
		a.Groups = append(a.Groups, m.mac)
	}
	slices.SortFunc(a.Groups, compareMACs)
	a.Groups = slices.Compact(a.Groups)
	a.All = g.disabled || g.routed(now) || now.Before(g.overflow) || now.Before(g.settled)
	return a
}

// contradicted compares our announcement with the one that other peers have. If theirs is newer or different, it is of a
// previous run with a faster clock. It reports whether ours is to be repeated.
func (g *localGroups) contradicted(heard Announcement) bool {
	if heard.Version < g.said.Version || heard.Version == g.said.Version && heard.same(g.said) {
		return false
	}
	g.said.Version, g.again = heard.Version, true
	return !g.saidAt.IsZero()
}
