package dial

import (
	"math/rand/v2"
	"time"
)

const (
	// passPause is the minimum time between two passes of the Planner.
	passPause = 200 * time.Millisecond
	// fullDelay is how long a mesh stays sparse after it has shrunk to Config.FullMesh. Without the
	// delay, one restarting peer would make every other peer open connections and close them again.
	fullDelay = time.Minute
)

// entryTimeout returns how long to wait for a missing topology entry after the mesh has grown. The wait is
// limited because the entry may never arrive. On a saturated host, one relay can stall for many times the
// usual lag, and the peers behind it would open connections that they have to close again.
func entryTimeout(lag time.Duration) time.Duration {
	return 5*time.Second + min(32*lag, 15*time.Second)
}

// passInterval returns the pause between passes that are triggered by events. A pass reads the whole
// topology, so the pause grows with the mesh to keep the share of CPU time small.
func passInterval(peers int) time.Duration { return passPause + time.Duration(peers)*time.Millisecond }

// yieldDelay returns how long to wait before dialling a discovered peer that has a lower name. That
// peer dials us too, and one connection is enough. The delay leaves time for our entry to reach it,
// which takes longer in a large mesh, and the jitter spreads out the attempts that remain necessary.
func yieldDelay(peers int) time.Duration {
	return 2*time.Second + time.Duration(peers)*10*time.Millisecond + rand.N(4*time.Second)
}

// growthPause returns how long a mesh must not have grown before peers connect to their successors. It
// covers the pause between two batches of entries, which is longer in a large mesh.
func growthPause(peers int) time.Duration {
	return time.Second + time.Duration(peers)*500*time.Microsecond
}
