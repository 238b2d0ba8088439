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
)

// growth records how the topology has been growing.
type growth struct {
	size    int       // when the topology last shrank, or grew by a large step
	beganAt time.Time // when the current series of such steps began
	grownAt time.Time // when it last grew by such a step
	busyAt  time.Time // when it last grew, or its new peers were last seen opening connections
	puts    int       // Topology.puts at busyAt
}

// spread estimates how long after the last step entries may still be on their way, to the local peer or
// to other peers. A peer that joins a settled mesh receives all entries at once, and its estimate is near
// zero. If the entries have taken a minute to arrive, the slowest of them may take another minute.
func (g *growth) spread() time.Duration { return min(g.grownAt.Sub(g.beganAt), maxSpread) }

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
	g.size = min(g.size, size)
}

// FormingUntil returns when the mesh will stop counting as forming unless it grows further. The time is
// in the past, and may be zero, if the mesh has formed. A caller that is running late should wait longer.
func (t *Topology) FormingUntil() time.Time {
	switch size, g := len(t.entries), &t.growth; {
	case size >= minForming && t.Incomplete():
		return g.busyAt.Add(formingPause + g.spread())
	case size >= LargeMesh:
		return g.busyAt.Add(formingPause)
	default:
		return time.Time{}
	}
}

// SpreadingUntil is like FormingUntil, but returns when all peers can be expected to know each other.
// That may be at once for a peer that joins a settled mesh.
func (t *Topology) SpreadingUntil() time.Time {
	if len(t.entries) >= LargeMesh && !t.Incomplete() {
		return t.growth.grownAt.Add(t.growth.spread())
	}
	return t.FormingUntil()
}
