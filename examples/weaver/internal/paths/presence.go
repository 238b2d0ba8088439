package paths

import (
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
)

// Present reports whether the peer is in the mesh, and has not failed.
func (p Path) Present() bool { return p.State == snapshot.PeerPresent }

// Missing reports whether the peer is not present although the cluster expects it.
func (p Path) Missing() bool { return !p.Present() && p.Expected }

// Excused reports whether the peer is not present and need not be, like a laptop that is switched off.
func (p Path) Excused() bool { return !p.Present() && !p.Expected }

// Degrades reports whether the peer makes this host's health "Degraded": it is missing, or the direct path
// of its connection has failed. A leaf roams between networks, so it counts only if it is expected.
func (p Path) Degrades() bool { return p.Missing() || (p.Expected && p.failedOver) }

// Presence returns the peer's state and for how long it has lasted, such as "away for 3 h".
func (p Path) Presence() string {
	if p.Since.IsZero() {
		return string(p.State)
	}
	return string(p.State) + " for " + age(time.Since(p.Since))
}

// age formats a duration in the largest unit of which it has at least two.
func age(d time.Duration) string {
	const day = 24 * time.Hour

	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d min", d/time.Minute)
	}
	return fmt.Sprintf("%d s", max(d, 0)/time.Second)
}

// failedOver reports whether frames avoid the direct path of a connection because it has failed. c may be nil.
func failedOver(c *mesh.ConnStatus) bool { return c != nil && (c.State == Relayed || c.State == TCP) }
