package table

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// rerouteTime is how long the frames of a connection that has ended may need to find a relay.
const rerouteTime = time.Second

// JustDisconnected reports whether a connection to the peer has just ended, after its link had worked.
func (s *Snapshot) JustDisconnected(name peer.Name) bool {
	return time.Since(s.ended[name]) < rerouteTime
}

// noteEnd records the end of a connection, which may be nil, and drops the records that have expired.
func (in *inputs) noteEnd(remote peer.Name, c *Connection) {
	if c == nil || !c.Established {
		return
	}

	ended := map[peer.Name]time.Time{}
	for name, at := range in.ended {
		if time.Since(at) < rerouteTime {
			ended[name] = at
		}
	}
	ended[remote] = time.Now()
	in.ended = ended
}
