package overlay

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// snooper learns the memberships of stations of this host, once it is started.
type snooper struct {
	due chan struct{} // signals work before the next round
	on  atomic.Bool

	mu    sync.Mutex // also serializes writers of the forwarder's view
	local localGroups
	left  map[peer.Name]uint64 // peers that have left since the last round, with the versions of their announcements
}

// fewPeers may leave together without a closer look.
const fewPeers = 8

// departed returns announcements for the peers that have left, which request all groups: such a peer may return with software that
// announces nothing, as that of Weave Net. A peer that does announce its groups corrects it. The caller holds mu.
func (s *snooper) departed(v *view) Memberships {
	var out Memberships
	for name, version := range s.left {
		if len(s.left) > max(fewPeers, len(v.reach())) { // this peer was cut off, not they
			break
		}
		if v.said[name].Version == version { // otherwise another peer was faster, or it is back
			out = out.with(name, Announcement{Version: version + 1, All: true})
		}
	}
	clear(s.left)
	return out
}

// forget notes that a peer has left.
func (f *Forwarder) forget(name peer.Name) {
	f.snooper.mu.Lock()
	defer f.snooper.mu.Unlock()
	if a := f.view.Load().said[name]; f.snooper.on.Load() && a.Version > 0 && !a.All {
		f.snooper.left[name] = a.Version
	}
}

func (s *snooper) signal() {
	select {
	case s.due <- struct{}{}:
	default:
	}
}

// startSnooping begins to learn and query memberships. port is false if there are no stations.
func (f *Forwarder) startSnooping(now time.Time, port bool) {
	f.snooper.mu.Lock()
	defer f.snooper.mu.Unlock()
	if f.snooper.local.disabled {
		return
	}
	f.snooper.local.start(newQuerier(f.self), now, port)
	f.snooper.left = map[peer.Name]uint64{}
	f.snooper.on.Store(true)
}

// disableSnooping makes this peer request all groups and ignore the memberships of other peers.
func (f *Forwarder) disableSnooping() {
	f.snooper.mu.Lock()
	f.snooper.local.disabled = true
	changes := f.setSaid(nil)
	f.snooper.mu.Unlock()
	f.tell(changes)
}

// tendGroups returns the queries for stations of this host that are due, and the announcements to other peers; nil if they are
// unchanged.
func (f *Forwarder) tendGroups(now time.Time) (queries [][]byte, news Memberships) {
	f.snooper.mu.Lock()
	queries = f.snooper.local.tend(now)
	v := f.view.Load()
	news = f.snooper.departed(v)
	said, _ := v.said.Merge(news)
	if a, due := f.snooper.local.announce(now); due {
		news, said = news.with(f.self, a), said.with(f.self, a)
	}
	var changes []Change
	if news != nil {
		changes = f.setSaid(said)
	}
	f.snooper.mu.Unlock()
	f.tell(changes)
	return queries, news
}

// SetMemberships replaces the announcements of the other peers. Announcements of unreachable peers
// have no effect. This peer's own entry in m is not adopted, but if it is newer than the local
// announcement, the switch announces again with a higher version.
func (f *Forwarder) SetMemberships(m Memberships) {
	f.snooper.mu.Lock()
	heard, told := m[f.self]
	if f.snooper.local.disabled {
		m = nil
	}
	if ours, announced := f.view.Load().said[f.self]; announced {
		m = m.with(f.self, ours)
	} else if told {
		m = maps.Clone(m)
		delete(m, f.self)
	}
	contradicted := told && f.snooper.local.contradicted(heard)
	changes := f.setSaid(m)
	f.snooper.mu.Unlock()
	if contradicted {
		f.snooper.signal()
	}
	f.tell(changes)
}

// setSaid replaces the memberships of the view. The caller holds mu of the snooper.
func (f *Forwarder) setSaid(m Memberships) []Change {
	next, changes := f.view.Load().withMemberships(m)
	f.view.Store(next)
	return changes
}

func (f *Forwarder) tell(changes []Change) {
	for _, c := range changes {
		f.watchers.tell(c)
	}
}

// CapturedFrame is like [Forwarder.Captured], but takes a whole frame and also learns multicast
// memberships from it. Membership reports are sent only to routers and to peers that do not
// announce their groups, because a member that hears a report may suppress its own (RFC 4541,
// section 2.1.1).
func (f *Forwarder) CapturedFrame(now time.Time, frame []byte) Decision {
	dst, src, ok := addresses(frame)
	if !ok {
		return Decision{Drop: DropShort}
	}
	d := f.Captured(now, dst, src)
	if !dst.IsGroup() || !f.snooper.on.Load() || d.Drop == DropForeign || d.Drop == DropSourceLimit {
		return d
	}
	m, ok := parseMembership(frame)
	if !ok {
		return d
	}
	if f.snoop(now, m); m.query() {
		return d
	}
	return f.report(Decision{Source: f.self})
}

// ReceivedFrame is like [Forwarder.Received], but takes a whole frame. It delivers membership
// reports locally only if this host has a multicast router.
func (f *Forwarder) ReceivedFrame(now time.Time, srcPeer, dstPeer peer.Name, frame []byte) Decision {
	dst, src, ok := addresses(frame)
	if !ok {
		return Decision{Drop: DropShort}
	}
	d := f.Received(now, srcPeer, dstPeer, dst, src)
	if d.Drop != DropNone || !dst.IsGroup() || !f.snooper.on.Load() || dstPeer != f.self {
		return d
	}
	m, ok := parseMembership(frame)
	if !ok || m.query() {
		return d
	}
	return f.report(Decision{Source: srcPeer, Local: f.routed(now)})
}

// snoop learns from a message of a station of this host.
func (f *Forwarder) snoop(now time.Time, m membershipMessage) {
	f.snooper.mu.Lock()
	due := f.snooper.local.snoop(now, m)
	f.snooper.mu.Unlock()
	if due {
		f.snooper.signal()
	}
}

// routed reports whether there is a multicast router among the stations of this host.
func (f *Forwarder) routed(now time.Time) bool {
	f.snooper.mu.Lock()
	defer f.snooper.mu.Unlock()
	return f.snooper.local.routed(now)
}

// report decides where a membership report goes.
func (f *Forwarder) report(d Decision) Decision {
	d.Flood = f.view.Load().floodReports(d.Source)
	if len(d.Flood) == 0 && !d.Local {
		d.Drop = DropNoMember
	}
	return d
}

// A GroupEntry lists the peers that have members of a multicast group.
type GroupEntry struct {
	Group   MAC         `json:"group"`
	Members []peer.Name `json:"members"`
}

// Groups returns the multicast groups that have members at reachable peers, sorted by address.
func (f *Forwarder) Groups() (out []GroupEntry) {
	v := f.view.Load()
	for g, members := range v.members {
		e := GroupEntry{Group: g}
		for _, p := range members {
			if p == v.self || v.reach()[p] {
				e.Members = append(e.Members, p)
			}
		}
		if len(e.Members) > 0 {
			slices.Sort(e.Members)
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b GroupEntry) int { return compareMACs(a.Group, b.Group) })
	return out
}

// WantAll returns the other reachable peers that receive all multicast groups, sorted by name.
// These peers have either announced nothing or requested all groups.
func (f *Forwarder) WantAll() []peer.Name {
	return slices.SortedFunc(slices.Values(f.view.Load().wantAll()), cmp.Compare)
}
