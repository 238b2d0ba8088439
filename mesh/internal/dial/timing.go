package dial

import (
	"math/rand/v2"
	"time"
)

const (
	// passPause is the minimum time between two passes of the Planner.
	passPause = 200 * time.Millisecond
	// settleTime is how long no peer must have joined or left before the mesh counts as settled.
	settleTime = 5 * time.Second
	// maxHold is the pause between two discovered connections while the topology is in flux.
	maxHold = 5 * time.Second
	// holdPerPeer extends maxHold while a mesh is forming. Discovery therefore waits for as long as more
	// than ten peers arrive per second. A long chain of peers delivers fewer, and so still gets its shortcuts.
	holdPerPeer = 100 * time.Millisecond
)

// passInterval returns the pause between passes that are triggered by events. A pass reads the whole
// topology, so the pause grows with the mesh to keep the share of CPU time small.
func passInterval(peers int) time.Duration { return passPause + time.Duration(peers)*time.Millisecond }

// yieldDelay returns how long to wait before dialling a discovered peer that has a lower name. That
// peer dials us too, and one connection is enough. The delay leaves time for our entry to reach it,
// which takes longer in a large mesh, and the jitter spreads out the attempts that remain necessary.
func yieldDelay(peers int) time.Duration {
	return 2*time.Second + time.Duration(peers)*10*time.Millisecond + rand.N(4*time.Second)
}

// shortcutInterval returns the pause between two checks for distant peers. It leaves time to learn of
// shortcuts that other peers added, and the jitter keeps peers from acting in lockstep.
func shortcutInterval() time.Duration { return time.Second + rand.N(time.Second) }
