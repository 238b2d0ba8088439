package plumtree

import "time"

const (
	// announceDelay gathers the changes that one event causes into a single announcement.
	announceDelay = 20 * time.Millisecond
	// announceBurst is how many announcements may be sent without a pause after a quiet period. A new
	// connection needs several, and carries no frames until both ends have announced it as established.
	announceBurst = 3
	// digestDelay is how long after a change digests are compared. By then eager push has normally
	// finished, so a difference means that an update was lost.
	digestDelay = 3 * time.Second
	// versionsPause is the minimum time between two version lists on one connection. A list has a line
	// for every peer, and the small digest that triggers it must not become an amplifier.
	versionsPause = time.Second
	// rushInterval and rushBurst limit how many urgent entries are forwarded in messages of their own.
	// Beyond that, as during a partition, batches are more efficient.
	rushInterval = 500 * time.Millisecond
	rushBurst    = 32
)

// announceInterval returns the sustained pause between a peer's announcements. Each announcement
// reaches every peer, so when all peers change at once the total work grows with the square of the
// mesh size. The linear term keeps the rate that a peer receives near 330 per second; above 250 peers
// the quadratic term takes over and bounds the total. It is 80 ms for 10 peers and 12 s for 1,000.
func announceInterval(peers int) time.Duration {
	n := time.Duration(peers)
	return 50*time.Millisecond + min(max(n*3*time.Millisecond, n*n*12*time.Microsecond), 30*time.Second)
}

// flushInterval returns the minimum pause between two writes of queued entries. During the pause,
// newer versions replace older ones and entries that the neighbour sent meanwhile are dropped. Both
// happen more often in a large mesh, so the pause grows from 50 ms to 550 ms at 1,000 peers.
func flushInterval(peers int) time.Duration {
	return 50*time.Millisecond + time.Duration(peers)*500*time.Microsecond
}
