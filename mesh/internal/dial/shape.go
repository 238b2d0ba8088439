package dial

import "math"

// The connection limit shapes the mesh instead of locking peers out. A peer dials random peers until
// it has a third of its limit, and leaves the rest for inbound connections. The result resembles a
// random graph, which has short paths.
//
// Once the mesh has settled, peers connect to all others if the limit allows it. Otherwise they add
// shortcuts, one at a time, to peers that are further away than they would be in a random graph.

const (
	// MinConnLimit is the lowest usable connection limit. With fewer connections per peer, a new peer
	// might not find a neighbour that can spare one.
	MinConnLimit = 3
	// unlimited is the wanted number of connections if there is no limit.
	unlimited = math.MaxInt32
	// shortcutOdds makes a peer act on only one in so many chances to add a shortcut. Many peers notice
	// the same long path at the same time, and one shortcut helps all of them.
	shortcutOdds = 3
)

// wantedConns returns how many connections a peer aims for. peers includes the local peer.
func wantedConns(limit, peers int, settled bool) int {
	switch {
	case limit <= 0:
		return unlimited
	case peers-1 <= limit && settled:
		return limit
	default:
		return min(limit, max(MinConnLimit+1, limit/3))
	}
}

// maxDistance returns how many hops apart two peers may be: one more than the diameter of a random
// graph in which each peer uses half of its limit.
func maxDistance(limit, peers int) int {
	return 1 + int(math.Ceil(math.Log(float64(peers))/math.Log(float64(max(limit, 2*MinConnLimit))/2)))
}
