package table

import (
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/peer"
)

// TagWarning marks the message that names a peer whose answers are overdue. Without a name, the message only
// announces that the sender's end of the connection has a tunnel. See section 8 of docs/protocol/failover.md.
const TagWarning = 4

// warningBurst is the number of peers about which a host may warn at once. If more peers fall silent, the
// cause is probably the host's own uplink, which has no room for a message from each link to each neighbour.
const warningBurst = 2

type warningLimit struct {
	mu      sync.Mutex
	limiter ratelimit.Limiter
}

func (w *warningLimit) allow() bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.limiter.Interval = AwakeTime
	w.limiter.Burst = warningBurst
	return w.limiter.Allow(time.Now())
}

// HasTunnel reports whether one of the connection's links is a kernel tunnel.
func (c *Connection) HasTunnel() bool {
	return slices.ContainsFunc(c.Paths, func(p Path) bool { return p.Handle.InKernel() })
}

// PartnerHeartbeat is the probe interval for the neighbours for which [Snapshot.IsPartner] holds. It is the heartbeat
// of a tunnel that does not rest, less the two timeouts that precede a warning, and 20 ms for the warning to travel.
const PartnerHeartbeat = 380 * time.Millisecond

// IsPartner reports whether this host has to notice the death of a neighbour early, and to warn the other hosts.
//
// The hosts pair up in the order of their names. If one is left over, the host before it takes it on too. Each host
// is thus probed quickly by one neighbour, and not by all of them. All hosts must use the same list, so a neighbour
// counts even if only its link in user space works, as between two hosts behind one NAT router.
func (s *Snapshot) IsPartner(name peer.Name) bool {
	hosts := []peer.Name{s.Self}
	for other, c := range s.connections {
		if c.Warns && !c.Down() && !s.OnDemand(other) {
			hosts = append(hosts, other)
		}
	}
	slices.Sort(hosts)

	own := slices.Index(hosts, s.Self)
	its := slices.Index(hosts, name)
	leftOver := its == len(hosts)-1 && its%2 == 0
	if leftOver {
		return its == own+1
	}
	return its == own^1
}

// Warn asks the other neighbours to probe their tunnels to a peer that has stopped answering. A peer counts
// as present for as long as any relay claims to reach it, so the slowest neighbour determines when names and
// routes move.
func (s *Set) Warn(suspect peer.Name) {
	if !s.warnings.allow() {
		return
	}

	tables := s.Load()
	for name, c := range tables.connections {
		if name != suspect && c.Warns && !tables.OnDemand(name) {
			tables.Tell(name, TagWarning, suspect.AppendBytes(nil))
		}
	}
}

// Warned handles the message that [Set.Warn] sends. It ignores a short payload, and any bytes after the name.
func (s *Snapshot) Warned(payload []byte) {
	suspect, err := peer.FromBytes(payload[:min(len(payload), peer.NameSize)])
	if err != nil {
		return
	}

	if c := s.connections[suspect]; c != nil {
		c.Owner.WakeTunnel()
	}
}
