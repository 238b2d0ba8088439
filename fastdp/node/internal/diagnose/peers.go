package diagnose

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func (s *Snapshot) peers() []problem.Problem {
	list := problem.MeshFailed.NewEach(s.Mesh.Problems...)
	for _, c := range s.Mesh.Clones {
		if c.Reason != "" {
			list = append(list, problem.PeerNameConflict.New(s.Mesh.Name.String(), "%s", c.Reason))
		}
	}
	for _, t := range s.Mesh.Targets {
		if isMissing(s.Mesh, t) {
			list = append(list, unreachable(s.Mesh, t))
		}
	}
	list = append(list, outdatedPeers(s.Mesh, time.Now())...)
	list = append(list, legacyPeers(s.Mesh, time.Now())...)
	list = append(list, replacedPeers(s.Mesh, s.IPAM)...)
	if m := s.PortMapping; m != nil && !m.External.IsValid() {
		list = append(list, problem.PortNotMapped.New("", "the port is not mapped: %s", m.Reason))
	}
	return list
}

// NeedsTopology reports whether the problems of a host depend on the fields that [mesh.Router.LocalStatus] omits.
// On a healthy host they do not, which saves copying the connections of all peers. ring may be nil.
func NeedsTopology(m mesh.Status, ring *ipam.Status) bool {
	if len(m.Conflicts) > 0 || slices.ContainsFunc(m.Targets, hasFailed) {
		return true
	}
	return ring != nil && slices.ContainsFunc(ring.Peers, mayBeReplaced)
}

// hasFailed reports whether the last attempt to connect to a configured target has failed.
func hasFailed(t mesh.TargetStatus) bool {
	failed := t.Reason != "" && t.State != "connected" && t.State != "suspended"
	return failed && t.Direct && !t.Self
}

// refusalLifetime is how long a refusal counts as current. It exceeds the longest pause between two attempts to
// connect, which is nine minutes.
const refusalLifetime = 10 * time.Minute

// outdatedPeers returns a problem for each peer that was refused for its release, whichever end has dialled. Such
// a peer may be a member all the same, because hosts with release 0.9 accept it.
func outdatedPeers(m mesh.Status, now time.Time) (list []problem.Problem) {
	// Only the latest connection to a peer counts, because the peer may have been upgraded since.
	seen := map[peer.Name]bool{}
	for _, c := range m.Connections {
		seen[c.Name] = true
	}

	for _, e := range m.Ended { // newest first
		isCurrent := !seen[e.Name] && now.Sub(e.At) < refusalLifetime
		if isCurrent && errors.Is(e.Err, mesh.ErrOutdated) {
			list = append(list, problem.PeerOutdated.New(e.Name.String(), "peer %s at %s was refused, because it runs release 0.7 or earlier", e.Name, e.Address.Addr()))
		}
		seen[e.Name] = true
	}
	return list
}

// unreachable returns the problem of a target whose host is missing.
func unreachable(m mesh.Status, t mesh.TargetStatus) problem.Problem {
	// Hosts in different networks may have the same address.
	subject := t.Address
	if sharesAddress(m, t) {
		subject = t.Nickname + "@" + t.Address
	}

	p := problem.PeerUnreachable.New(subject, "cannot connect to peer %s: %s", subject, t.Reason)
	if errors.Is(t.Err, mesh.ErrOutdated) {
		p.Remedy = "upgrade that host to release 0.9"
	}
	if errors.Is(t.Err, mesh.ErrNoPAKE) && m.MinSecurity == mesh.SecurityPAKE {
		p.Remedy = problem.PeerLacksPAKE.New("", "").Remedy
	}
	if errors.Is(t.Err, mesh.ErrOtherCluster) {
		p.Remedy = "if the host has left this cluster, remove it from the peers, in Kubernetes by deleting its Node; if it is joining, read its status"
	}
	return p
}

// isMissing reports whether a target stands for a host that the operator asked for and that is not
// part of the cluster.
//
// A failed connection attempt alone is not a problem. A host behind NAT or a one-way firewall
// cannot be dialed, but it dials out, and other peers relay to it. A discovered address always
// belongs to such a host, because discovery only learns the addresses of current members.
func isMissing(m mesh.Status, t mesh.TargetStatus) bool {
	if !hasFailed(t) {
		return false
	}
	if t.Nickname != "" {
		return !slices.ContainsFunc(m.Peers, func(p mesh.PeerStatus) bool { return p.Nickname == t.Nickname })
	}
	return !isMember(m, t.Address)
}

// sharesAddress reports whether a target that names its host has the same address as another target.
func sharesAddress(m mesh.Status, t mesh.TargetStatus) bool {
	return t.Nickname != "" && slices.ContainsFunc(m.Targets, func(other mesh.TargetStatus) bool {
		return other.Address == t.Address && other.Nickname != t.Nickname
	})
}

// isMember reports whether some peer has a connection to the host at address.
func isMember(m mesh.Status, address string) bool {
	target, err := netip.ParseAddrPort(address)
	if err != nil || target.Addr().IsLoopback() { // on loopback, only the port tells peers apart
		return false
	}
	for _, p := range m.Peers {
		for _, c := range p.Connections {
			remote, err := netip.ParseAddrPort(c.Address)
			// The source port of an inbound connection is random.
			if err == nil && (remote == target || !c.Outbound && remote.Addr() == target.Addr()) {
				return true
			}
		}
	}
	return false
}
