package dns

import (
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// pendingFor is how long entries wait for their origin to join. If it joins after they were
// dropped, anti-entropy delivers them again.
const pendingFor = 30 * time.Second

// pending buffers entries whose origin is not yet known as a member of the mesh. DNS gossip can
// arrive before the topology update that announces its origin. Without the buffer, those entries
// would be missing until the next round of anti-entropy. For a peer that has just joined a large
// mesh, that can be the whole table.
//
// It is safe for concurrent use.
type pending struct {
	limit int // maximum number of entries

	mu      sync.Mutex
	origins map[peer.Name]*pendingOrigin
	count   int // number of entries in origins
	takenAt time.Time
}

type pendingOrigin struct {
	entries map[key]*Entry
	until   time.Time // pendingFor after the last new entry
}

// add buffers entries, keeping only the newest version for each key. If the buffer is full, it
// first drops expired entries, and then drops the incoming entries that still do not fit. It
// returns the number of entries dropped.
func (p *pending) add(entries []Entry, now time.Time) (dropped int) {
	if len(entries) == 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.count+len(entries) > p.limit {
		dropped = p.dropExpired(now)
	}
	if p.origins == nil {
		p.origins = map[peer.Name]*pendingOrigin{}
	}
	for _, e := range entries {
		k, origin := e.key(), p.origins[e.Origin]
		if origin == nil {
			origin = &pendingOrigin{entries: map[key]*Entry{}}
		}
		switch old := origin.entries[k]; {
		case old == nil && p.count >= p.limit:
			dropped++
		case old == nil:
			origin.entries[k], origin.until = new(e), now.Add(pendingFor)
			p.origins[e.Origin] = origin
			p.count++
		case e.newerThan(*old):
			e.Hostname = old.Hostname
			*old = e
		}
	}
	return dropped
}

// dropExpired removes expired entries and returns how many it removed. The caller must hold p.mu.
func (p *pending) dropExpired(now time.Time) (dropped int) {
	for name, origin := range p.origins {
		if now.After(origin.until) {
			dropped += len(origin.entries)
			delete(p.origins, name)
		}
	}
	if p.count -= dropped; p.count == 0 {
		p.origins = nil // a map never shrinks, and scanning it takes as long as when it was full
	}
	return dropped
}

// take removes and returns the entries whose origin has become a member. It also drops the
// remaining entries that have expired, and returns their count.
func (p *pending) take(member func(peer.Name) bool, now time.Time) (found []Entry, dropped int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, origin := range p.origins {
		if !member(name) {
			continue
		}
		for _, e := range origin.entries {
			found = append(found, *e)
		}
		delete(p.origins, name)
	}
	p.count, p.takenAt = p.count-len(found), now
	return found, p.dropExpired(now)
}

// due reports whether to call take now that a peer has joined. take scans all origins, which is too
// expensive to repeat for every peer when many join at once. It is therefore due at most once a
// second, unless the new peer has pending entries.
func (p *pending) due(joined peer.Name, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.origins[joined] != nil || now.Sub(p.takenAt) > time.Second
}

// each calls f for the entries that have not expired.
func (p *pending) each(now time.Time, f func(*Entry)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, origin := range p.origins {
		if now.After(origin.until) {
			continue
		}
		for _, e := range origin.entries {
			f(e)
		}
	}
}

func (p *pending) size() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.count
}

// mergePending merges the pending entries of peers that have joined. It also gossips them, since they were not forwarded when
// they arrived.
func (t *Table) mergePending(now time.Time) {
	t.membership.Lock()
	found, dropped := t.pending.take(t.isMember, now)
	got := t.mergeAll(found, now.Unix())
	t.membership.Unlock()
	t.counts.unknown.Add(uint64(dropped))
	t.byFamily(got.fresh, func(s *state, entries []Entry) { s.sender.Gossip(t.newUpdate(now.Unix(), entries)) })
}
