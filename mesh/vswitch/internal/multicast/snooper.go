// Package multicast decides which neighbours get a frame for a multicast group. It snoops IGMP and MLD on
// the local port (RFC 4541), acts as the querier there, and keeps the memberships that all peers announce.
package multicast

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	tendInterval = time.Second
	// sparseTendInterval saves wake-ups in a large cluster. It delays leaving a group, but not joining it.
	sparseTendInterval = 4 * time.Second
	// announceGap is the pause between two announcements, because applications can join and leave quickly.
	announceGap = 200 * time.Millisecond
	// fewPeers may leave together without raising the suspicion that this peer was cut off instead.
	fewPeers = 8
)

// A Snooper holds the multicast state of one peer. It is safe for concurrent use. Forwarding decisions
// take no lock.
type Snooper struct {
	self    peer.Name
	tables  *table.Set
	changed func(overlay.MAC)
	due     chan struct{} // signals work before the next tick
	on      atomic.Bool

	groups atomic.Pointer[groups] // replaced with mu held
	cache  atomic.Pointer[view]
	sent   [64]atomic.Uint64 // frames of this host, by a hash of the group

	mu    sync.Mutex
	local localGroups
	left  map[peer.Name]uint64 // peers that have left since the last tick, with the versions of their announcements
}

// New returns a Snooper that does not snoop until Run is called. It calls changed with each group whose
// members have changed, or with the zero MAC if that may affect all groups.
func New(tables *table.Set, changed func(overlay.MAC)) *Snooper {
	s := &Snooper{self: tables.Load().Self, tables: tables, changed: changed, due: make(chan struct{}, 1)}
	s.groups.Store(&groups{members: map[overlay.MAC][]peer.Name{}})
	return s
}

// Run queries the local containers and announces their memberships until ctx is done. query is nil if
// the switch has no port.
func (s *Snooper) Run(ctx context.Context, query func(frame []byte), announce func(Memberships)) {
	s.start(time.Now(), query != nil)
	interval := tendInterval
	tick := time.NewTicker(interval)
	defer tick.Stop()
	due, gap := s.due, (<-chan time.Time)(nil)
	for {
		if interval == tendInterval && s.tables.Load().Sparse() {
			interval = sparseTendInterval
			tick.Reset(interval)
		}
		queries, news := s.tend(time.Now())
		for _, q := range queries {
			query(q)
		}
		if news != nil {
			announce(news)
		}
		for woken := false; !woken; {
			select {
			case <-tick.C:
				woken = true
			case <-due:
				woken, due, gap = true, nil, time.After(announceGap)
			case <-gap:
				due, gap = s.due, nil
			case <-ctx.Done():
				return
			}
		}
	}
}

func (s *Snooper) start(now time.Time, hasPort bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.local.disabled {
		s.local.start(newQuerier(s.self), now, hasPort)
		s.left = map[peer.Name]uint64{}
		s.on.Store(true)
	}
}

func (s *Snooper) signal() { chans.Wake(s.due) }

// update replaces the memberships with the result of change, which it calls with mu held.
func (s *Snooper) update(change func(Memberships) Memberships) {
	s.mu.Lock()
	next, changes := s.groups.Load().with(change(s.memberships()))
	s.groups.Store(next)
	s.mu.Unlock()
	for _, group := range changes {
		s.changed(group)
	}
}

// memberships returns the announcements in effect. The caller must not modify them.
func (s *Snooper) memberships() Memberships { return s.groups.Load().announced }

// Disable makes this peer request all groups and ignore the memberships of other peers.
func (s *Snooper) Disable() {
	s.update(func(Memberships) Memberships {
		s.local.disabled = true
		return nil
	})
}

// tend returns the queries that are due, and the announcements for the other peers, if there are any.
func (s *Snooper) tend(now time.Time) (queries [][]byte, news Memberships) {
	s.update(func(known Memberships) Memberships {
		queries, news = s.local.tend(now), s.departed(known)
		s.local.refreshIfOld(known, now)
		if a, due := s.local.announce(now); due {
			news = news.with(s.self, a)
		}
		if news != nil {
			known = clone(known)
			maps.Copy(known, news)
		}
		return known
	})
	return queries, news
}

// departed returns announcements that request all groups on behalf of the peers that have left. Such a
// peer may return with Weave Net, which announces nothing. Otherwise it corrects the announcement.
func (s *Snooper) departed(known Memberships) (news Memberships) {
	defer clear(s.left)
	if len(s.left) > fewPeers && len(s.left) > len(s.view().reachable()) {
		return nil // this peer was cut off
	}
	for name, version := range s.left {
		if known[name].Version == version { // otherwise another peer was faster, or the peer is back
			if news == nil {
				news = Memberships{}
			}
			news[name] = Announcement{Version: version + 1, All: true}
		}
	}
	return news
}

// ForgetPeer records that a peer has left.
func (s *Snooper) ForgetPeer(name peer.Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.memberships()[name]; s.on.Load() && a.Version > 0 && !a.All {
		s.left[name] = a.Version
	}
}

// SetMemberships replaces the announcements of the other peers. If m has a newer announcement of this
// peer, which stems from an earlier run, this peer announces again with a higher version.
func (s *Snooper) SetMemberships(m Memberships) {
	s.update(func(known Memberships) Memberships {
		heard, listed := m[s.self]
		if listed && s.local.contradicted(heard) {
			s.signal()
		}
		if s.local.disabled {
			m = nil
		}
		if own, announced := known[s.self]; announced {
			return m.with(s.self, own)
		}
		if listed {
			m = maps.Clone(m)
			delete(m, s.self)
		}
		return m
	})
}

// Snoop reports whether a frame is a membership report. It learns from the frames of this host.
func (s *Snooper) Snoop(now time.Time, frame []byte, local bool) (isReport bool) {
	if !s.on.Load() {
		return false
	}
	m, ok := parseMembership(frame)
	if ok && local {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.local.snoop(now, m) {
			s.signal()
		}
	}
	return ok && !m.query()
}

// HasRouter reports whether there is a multicast router on this host.
func (s *Snooper) HasRouter(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.local.routed(now)
}
