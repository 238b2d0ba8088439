package topology

import "time"

// A mesh is forming while many peers are joining it. All peers are then busy with topology updates, and
// the usual reactions make matters worse: a late heartbeat leads to a suspicion, a peer whose neighbour's
// entry is still on the way is removed and fetched again, and a new connection is one more update for
// everybody. If CPU time is short, these reactions take more of it than the entries themselves.

const (
	// LargeMesh is the size from which topology updates can be the cause of an overload.
	LargeMesh = 256
	// minForming is the size below which a mesh never counts as forming. Up to LargeMesh it counts as
	// forming only while entries are missing, because a smaller topology may be part of a large mesh.
	minForming = 32

	// A mesh is forming for formingPause after it has grown by more than one in formingGrowth peers. The
	// new peers then open connections, so for up to formingLimit the pause begins again whenever half of
	// the entries have changed.
	formingGrowth = 16
	formingPause  = 10 * time.Second
	formingLimit  = 30 * time.Second

	// maxSpread limits the estimate of how long entries take to reach all peers.
	maxSpread = 90 * time.Second
	// maxForming limits the whole period. Departed peers are not removed during it, so a steady turnover
	// of peers looks like growth and could prolong the period indefinitely.
	maxForming = 4 * time.Minute
)

// growth records how the topology has been growing. A step is growth by more than one in formingGrowth.
type growth struct {
	size    int       // after the last step, or after peers were removed
	beganAt time.Time // when the current series of steps began
	grownAt time.Time // of the last step
	busyAt  time.Time // of the last step, or when the new peers were last seen opening connections
	puts    int       // Topology.puts at busyAt
}

// spread estimates how long after the last step entries may still be on their way, to the local peer or
// to other peers. A peer that joins a settled mesh receives all entries at once, and its estimate is near
// zero. If the entries have taken a minute to arrive, the slowest of them may take another minute.
func (g *growth) spread() time.Duration { return min(g.grownAt.Sub(g.beganAt), maxSpread) }

// limit returns the earlier of at and the end of the longest allowed period.
func (g *growth) limit(at time.Time) time.Time {
	if end := g.beganAt.Add(maxForming); at.After(end) {
		return end
	}
	return at
}

// NoteGrowth updates the results of FormingUntil and SpreadingUntil. Call it after each update from a
// neighbour.
func (t *Topology) NoteGrowth(now time.Time) {
	g, size := &t.growth, len(t.entries)
	if size > g.size+g.size/formingGrowth {
		if now.Sub(g.grownAt) > formingPause+g.spread() {
			g.beganAt = now
		}
		g.size, g.grownAt, g.busyAt, g.puts = size, now, now, t.puts
	}
	if now.Sub(g.grownAt) < formingLimit && t.puts-g.puts > size/2 {
		g.busyAt, g.puts = now, t.puts
	}
}

// FormingUntil returns when the mesh will stop counting as forming unless it grows further. The time is
// in the past, and may be zero, if the mesh has formed. A caller that is running late should wait longer.
func (t *Topology) FormingUntil() time.Time {
	switch g := &t.growth; {
	case t.awaitsEntries():
		return g.limit(g.busyAt.Add(formingPause + g.spread()))
	case len(t.entries) >= LargeMesh:
		return g.limit(g.busyAt.Add(formingPause))
	default:
		return time.Time{}
	}
}

// SpreadingUntil is like FormingUntil, but returns when all peers can be expected to know each other.
// For a peer that joins a settled mesh, that time has passed as soon as it has all entries.
func (t *Topology) SpreadingUntil() time.Time {
	if g := &t.growth; len(t.entries) >= LargeMesh && !t.awaitsEntries() {
		return g.limit(g.grownAt.Add(g.spread()))
	}
	return t.FormingUntil()
}

// awaitsEntries reports whether entries are missing from a mesh that is large enough to count as forming.
// A peer without connections cannot expect any entries.
func (t *Topology) awaitsEntries() bool {
	return len(t.entries) >= minForming && t.Incomplete() && t.lookup(t.self).Conns != ""
}
