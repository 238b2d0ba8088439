package mesh

import (
	"math/rand/v2"
	"time"
)

// routesDelay returns how long to gather topology changes before recomputing routes. Waiting 50 times
// the cost of the last computation aims at 2% of a CPU. The cost is capped at 80 µs per peer, because
// more means that the process was preempted. The term for the mesh size covers the routing tables, which
// are computed lazily and so are missing from cost. The cap bounds convergence.
func routesDelay(peers int, cost time.Duration) time.Duration {
	size := time.Duration(peers)
	return min(20*time.Millisecond+50*min(cost, size*80*time.Microsecond)+size*500*time.Microsecond, 2*time.Second)
}

// advertiseDelay returns how long a connection that is only a shortcut may stay out of the local entry.
// Peers that start together dial each other within about that time.
func advertiseDelay(peers int) time.Duration { return time.Duration(peers) * 6 * time.Millisecond }

// filterInterval returns the minimum pause between two announcements that channels were joined or left. In a
// large mesh it exceeds the rate limit of announcements, which leaves room for news of failed connections.
// Each announcement carries the whole filter, so the term for channels limits them to 4 kB/s on a connection.
func filterInterval(peers, channels int) time.Duration {
	forFilter := min(time.Duration(channels)*750*time.Microsecond, 2*time.Second)
	return 20*time.Millisecond + time.Duration(peers)*3*time.Millisecond + forFilter
}

// subscriptionDelay returns how long it may take until the routes of all peers include a new subscriber. It
// covers the batching at each hop, and exceeds pullWindow.
func subscriptionDelay(peers, channels int) time.Duration {
	return filterInterval(peers, channels) + 2*time.Second + time.Duration(peers)*3*time.Millisecond
}

// collectDelay returns how long after an update unreachable peers are removed. Entries arrive in any
// order, so a new peer looks unreachable until its neighbour's entry has arrived too, which takes
// longer in a large mesh.
func collectDelay(peers int) time.Duration {
	return time.Second + time.Duration(peers)*2*time.Millisecond
}

// shedPause is the average time between closing two surplus connections when there is only one too
// many. It gives the previous change time to show up in the topology.
const shedPause = 500 * time.Millisecond

// shedDelay returns how long to wait before closing the next surplus connection. A larger surplus is
// shed faster. The jitter keeps two peers from closing connections that are each other's alternative.
func shedDelay(surplus int) time.Duration {
	pause := shedPause / time.Duration(surplus)
	return pause/2 + rand.N(pause)
}

// goodbyeTimeout is how long a neighbour has to close its connection after being told to. Weave Net
// peers do not understand the request, so their connections always last this long.
const goodbyeTimeout = time.Second

// repeatInterval is the minimum pause between two searches for peers that have missed recent broadcasts
// in a sparse mesh. Each search computes the tree of every recent source. It is also how long the routes get
// to settle after the mesh has grown.
const repeatInterval = 2 * time.Second

// drainTime is how long a surplus connection stays open after it has left the routes. It covers the
// spreading of that update through a mesh of a few hundred peers. The links of a connection that
// was shed keep receiving for the same time.
const drainTime = 2 * time.Second

// ackInterval is how often a TCP connection is examined while the data plane is silent. By then a
// dead host has missed several retransmissions.
const ackInterval = 5 * time.Second

// After a path has recovered, its TCP connection is examined stallChecks times, every stallInterval. On
// a LAN three retransmissions take 1.4 s. On a slow path, the interval is stallTrips round trips.
const (
	stallTrips    = 8
	stallInterval = 2 * time.Second
	stallChecks   = 5
)

// fallbackLinger is how long a connection stays in the routes as a TCP path after UDP has recovered. It
// covers the longest hold-down at the other end.
const fallbackLinger = 35 * time.Second

// leaveTimeout is how long Leave waits for other peers to confirm. It allows for three TCP
// retransmissions, and keeps a frozen neighbour from delaying a shutdown.
const leaveTimeout = 2 * time.Second

// idleHeartbeats returns for how many heartbeat intervals a connection may stay idle. A ping in every
// interval costs 7 bytes per second for each connection, so only peers with few connections do that.
// Six intervals are three minutes, which is less than the timeout of common NAT gateways. Above 48
// connections the pause grows, so that the total stays near 30 bytes per second.
func idleHeartbeats(conns int) int {
	if conns <= 8 {
		return 0
	}
	return max(6, conns/8)
}

// receiverTimeout is how long Run waits for blocked receivers at shutdown.
const receiverTimeout = 10 * time.Second

// probeInterval is how often a probe to the previous holder of a peer name is repeated, in case the
// route to it was changing.
const probeInterval = 250 * time.Millisecond

// probeTimeout returns how long the previous holder of a peer name has to respond. A peer that
// restarts after a power failure waits this long, so it is short: one second allows for two TCP
// retransmissions. If a running peer misses it anyway, that peer outranks the copy when it reconnects.
func probeTimeout(rtt time.Duration) time.Duration { return min(time.Second+4*rtt, stalledTimeout) }

// stalledTimeout replaces probeTimeout while the previous holder's kernel acknowledges the probes,
// which shows that the process is only busy or suspended.
const stalledTimeout = 5 * time.Second

// reportInterval and reportBurst limit how often a peer floods the mesh with reports of duplicate
// names, and how often it logs them. A copy that runs Weave Net keeps retrying.
const (
	reportInterval = 5 * time.Second
	reportBurst    = 4
)

// rekeyTimeout is how long a connection may keep a password that has been removed. It leaves time for
// a slow neighbour to receive the same change, and for the links to change their keys within a minute.
const rekeyTimeout = 30 * time.Second

const (
	// leafBatch is how long gossip that can wait is collected for a leaf.
	leafBatch = 15 * time.Second
	// leafRounds is how many rounds of anti-entropy pass between two rounds on the uplink of a leaf. Updates
	// always take that connection, so it rarely has anything to repair.
	leafRounds = 10
	// leafOfferDelay covers a round trip via a satellite.
	leafOfferDelay = time.Second
	// leafIdleHeartbeats is the result of idleHeartbeats for the connections of a leaf.
	leafIdleHeartbeats = 6
	// uplinkDelay is how long the standby connection of a leaf has to be better than its uplink. If the
	// leaf's own line has stalled, the probes of the standby connection have failed too by then.
	uplinkDelay = time.Second
	// uplinkMargin keeps the differences within one site from moving the uplink.
	uplinkMargin = 20 * time.Millisecond
)
