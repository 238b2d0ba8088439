package translate

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// SettleTime is how long a route via a relay is distrusted after the connection to a neighbour has
// closed. If the neighbour's daemon has stopped, the relay reports within this time that it has no
// route either.
const SettleTime = 5 * time.Second

// Neighbours reports the mesh's view of its neighbours. [Translator] implements it.
type Neighbours interface {
	// Reachable reports whether a neighbour has a link or a route.
	Reachable(name peer.Name) bool
	// LinkEnded reports whether the direct link to a neighbour is gone.
	LinkEnded(name peer.Name) bool
	// SetsUpTunnel reports whether another overlay carries a neighbour's frames only until its tunnel is ready.
	SetsUpTunnel(name peer.Name) bool
	// Misdirected reports whether the peer to which an action sends frames would drop them.
	Misdirected(a Action) bool
	// Evicted reports whether the operator has removed the peer with the given name or address.
	Evicted(name peer.Name, addr netip.Addr) bool
	// Standing returns the state of the peer at the other end of a held action.
	Standing(a Action) Standing
	// Sparse reports whether the mesh is sparse.
	Sparse() bool
	// Renewed returns when [Translator.RenewHolds] last restarted the grace period of an address.
	Renewed(addr netip.Addr) time.Time
}

// A Standing tells what is known about a held tunnel and the daemon behind it.
type Standing uint8

const (
	// Uncertain means that either the tunnel or the alternative may lose the frames, and that nothing can
	// show which of them does, because the peer reflects no echo frames.
	Uncertain Standing = iota
	Absent             // no path to the peer works
	Returning          // another path works, but the tunnel is expected back
	Replaced           // another path is better, and the tunnel is not expected back
	Lingering          // a sparse mesh no longer uses the tunnel, but both ends keep it open for a moment
	Frozen             // the daemon answers no probes, but its kernel returns echo frames
	Failed             // the link is on hold for any other reason, and a relay works
)

// Hold is the rule for how long a tunnel outlives its route, in both back ends. The kernel of a host
// keeps forwarding while its daemon restarts, so a lost route does not prove that the tunnel is dead.
type Hold struct {
	Neighbours
	Limit time.Duration
}

// Held describes kernel state for a tunnel that the Forwarder no longer chooses.
type Held struct {
	Hop  peer.Name  // the neighbour at the other end; zero if unknown, as for the state of a previous run
	Addr netip.Addr // its underlay address
	Lost time.Time  // when the Forwarder stopped choosing the tunnel
}

// An Alternative is the path that the Forwarder now chooses instead of a held tunnel.
type Alternative uint8

const (
	NoRoute   Alternative = iota // nothing leads to the peer
	ViaRelay                     // another peer claims to have a route
	OtherLink                    // anything else, such as a different overlay
)

// Lasts reports whether the grace period of a tunnel is still running. The period exists to survive
// crashes and restarts, so a peer that the operator has removed gets no grace period.
func (h Hold) Lasts(t Held, now time.Time) bool {
	return (now.Sub(t.Lost) < h.Limit || now.Sub(h.Renewed(t.Addr)) < h.Limit) && !h.Evicted(t.Hop, t.Addr)
}

// Sends reports whether frames should still enter a held tunnel because the alternative might not
// reach the peer. since is when the alternative appeared.
func (h Hold) Sends(t Held, alt Alternative, since, now time.Time) bool {
	settling := now.Sub(since) < SettleTime
	switch {
	case !h.Lasts(t, now):
		return false
	case alt == NoRoute:
		return true
	case alt == ViaRelay:
		return settling
	}
	// A daemon that has just returned is busy, and may be slow to handle frames in user space.
	return t.Hop == 0 || !h.Reachable(t.Hop) || h.SetsUpTunnel(t.Hop) || settling && h.LinkEnded(t.Hop)
}

// Evicted implements [Neighbours]. The name or the address may be zero.
func (t *Translator) Evicted(name peer.Name, addr netip.Addr) bool {
	for evicted, at := range t.Forwarder.Evicted() {
		if evicted == name || at.IsValid() && at == addr {
			return true
		}
	}
	return false
}
