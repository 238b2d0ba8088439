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
	// congestedPause is the pause between two batches on a congested link, as a multiple of its delay.
	congestedPause = 8
	// rushInterval and rushBurst limit how many urgent entries are forwarded in messages of their own.
	// Beyond that, as during a partition, batches are more efficient.
	rushInterval = 500 * time.Millisecond
	rushBurst    = 32
	// minBatchLag is the lag from which urgent entries are batched. Timers of an idle host are less late.
	minBatchLag = 20 * time.Millisecond
	// smallMeshLag is the lag from which a small mesh backs off too. Its updates cost so little that less lag
	// is the work of other programs, and waiting would only delay failovers.
	smallMeshLag = 250 * time.Millisecond
)

// announceInterval returns the sustained pause between a peer's announcements. Each announcement
// reaches every peer, so the pause grows with the mesh. Even if all peers keep changing, a peer then
// receives at most 500 entries per second.
func announceInterval(peers int) time.Duration {
	return 50*time.Millisecond + time.Duration(peers)*2*time.Millisecond
}

// flushInterval returns the minimum pause between two writes of queued entries. During the pause,
// newer versions replace older ones and entries that the neighbour sent meanwhile are dropped. Both
// happen more often in a large mesh, so the pause grows from 50 ms to 550 ms at 1,000 peers.
func flushInterval(peers int) time.Duration {
	return 50*time.Millisecond + time.Duration(peers)*500*time.Microsecond
}
