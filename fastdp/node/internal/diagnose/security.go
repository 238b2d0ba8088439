package diagnose

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
)

// Leeway holds the choices of a host that its router does not report.
type Leeway struct {
	Lab           bool // a missing password is no problem
	WorkloadPeers bool // workloads may reach the peer ports
}

// SecurityLevel returns the ways in which a host protects less than it does by default.
func SecurityLevel(m mesh.Status, l Leeway) []problem.Problem {
	var text string
	switch {
	case !m.Encryption && !l.Lab:
		text = "no password is set, so traffic is unencrypted and any host can join"
	case m.MinSecurity == mesh.SecurityNone:
		text = "any host can join although a password is set, because the minimum security is none"
	case m.MinSecurity == mesh.SecurityLegacy:
		text = "an impostor can guess the password offline, because the minimum security is legacy"
	}
	list := problem.SecurityLowered.NewEach(text)

	if m.Encryption && len(m.TrustedSubnets) > 0 {
		p := problem.SecurityLowered.New("trusted subnets", "traffic to the peers in %v may be unencrypted, because they are trusted subnets", m.TrustedSubnets)
		p.Remedy = fmt.Sprintf("remove %s, unless nobody else can read or send packets in those subnets", nodeext.TermTrustedSubnets)
		list = append(list, p)
	}

	admitsStrangers := !m.Encryption || m.MinSecurity == mesh.SecurityNone
	if l.WorkloadPeers && admitsStrangers {
		p := problem.SecurityLowered.New("peer ports", "any workload can join as a peer, and so escape its network and its rules")
		p.Remedy = fmt.Sprintf("set a password, or remove %s", nodeext.TermWorkloadPeers)
		list = append(list, p)
	}
	return list
}

// legacyPeers returns a problem for each host that was refused for lack of the PAKE, whichever end has dialled.
// Such a host may be a member all the same, via hosts that admit it.
func legacyPeers(m mesh.Status, now time.Time) (list []problem.Problem) {
	// With a lower minimum, the PAKE is required only at addresses that may belong to strangers.
	if m.MinSecurity != mesh.SecurityPAKE {
		return nil
	}

	// The handshake ends before the host has told its name, so its address has to identify it.
	settled := map[netip.Addr]bool{}
	for _, c := range m.Connections {
		settled[c.Address.Addr()] = true
	}
	for _, t := range m.Targets {
		target, err := netip.ParseAddrPort(t.Address)
		if err == nil && isMissing(m, t) { // the target has a problem of its own
			settled[target.Addr()] = true
		}
	}

	for _, e := range m.Ended { // newest first
		addr := e.Address.Addr()
		isCurrent := !settled[addr] && now.Sub(e.At) < refusalLifetime
		if isCurrent && errors.Is(e.Err, mesh.ErrNoPAKE) {
			list = append(list, problem.PeerLacksPAKE.New(addr.String(), "the peer at %s was refused, because it offers only the legacy handshake", addr))
		}
		settled[addr] = true
	}
	return list
}
