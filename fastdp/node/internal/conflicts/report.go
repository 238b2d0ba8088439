package conflicts

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// disputeTime is how long a dispute over a range may last before it is reported. A returning host
// normally settles its disputes within a few round trips.
const disputeTime = 30 * time.Second

// Problems returns the conflicts of a host. known lists the conflicts that the caller has found itself, which
// the result includes.
func (m *Monitor) Problems(s *diagnose.Snapshot, known []problem.Problem) []problem.Problem {
	list := nameConflicts(s)
	if s.IPAM != nil {
		list = slices.Concat(list, ringConflicts(s), m.addressConflicts(s))
	}
	list = slices.Concat(list, m.ipv6Conflicts(s), known)
	return append(list, m.takeoverConflicts(s, list)...)
}

// withRemedy replaces the general remedy of a problem.
func withRemedy(p problem.Problem, format string, args ...any) problem.Problem {
	p.Remedy = fmt.Sprintf(format, args...)
	return p
}

func nameConflicts(s *diagnose.Snapshot) (list []problem.Problem) {
	for _, c := range s.Mesh.Conflicts {
		// The mesh remembers a conflict for some minutes, but a copy usually comes back under a new name at once.
		renamed := func(p mesh.PeerStatus) bool { return p.Name != c.Name && p.Nickname == c.Duplicate.Nickname }
		if slices.ContainsFunc(s.Mesh.Peers, renamed) {
			continue
		}
		describe := func(p mesh.PeerInstance) string { return cmp.Or(p.Nickname, "a peer") + " at " + p.Address }
		p := problem.PeerNameConflict.NewConflict(c.Name.String(), describe(c.Original), describe(c.Duplicate))
		list = append(list, withRemedy(p, "%s was refused, so restart it with another %s", describe(c.Duplicate), nodeext.TermName))
	}
	if len(list) == 0 && s.IPAM != nil && s.IPAM.DuplicateName {
		p := problem.PeerNameConflict.NewConflict(s.Mesh.Name.String(), hostName(s, s.Mesh.Name), "another host that changes its address ranges")
		list = append(list, withRemedy(p, "%s; if this host was restored from a backup, the conflict ends by itself", p.Remedy))
	}
	return list
}

func ringConflicts(s *diagnose.Snapshot) (list []problem.Problem) {
	self := hostName(s, s.Mesh.Name)
	byRange := map[string][]peer.Name{}
	for _, f := range s.IPAM.Faults {
		if f.Range != "" {
			byRange[f.Range] = append(byRange[f.Range], f.Peer)
			continue
		}
		p := problem.RingConflict.NewConflict(s.IPAM.Range, self, hostName(s, f.Peer))
		p.Text += ", whose address rings cannot be merged: " + f.Reason
		list = append(list, p)
	}
	for _, other := range slices.Sorted(maps.Keys(byRange)) {
		hosts := byRange[other]
		if len(hosts) > 1 && hosts[0] == 0 { // the unknown sender is probably one of the known senders
			hosts = hosts[1:]
		}
		first := hostName(s, hosts[0])
		p := problem.RingConflict.NewConflict(s.IPAM.Range, self, first)
		p.Text = fmt.Sprintf("the address range is %s here and %s on %s", s.IPAM.Range, other, phrase.AndMore(first, len(hosts)))
		list = append(list, withRemedy(p, "restart the hosts with the same %s", nodeext.TermRange))
	}
	for _, d := range s.IPAM.Disputes {
		if other := hostName(s, d.Peer); time.Since(d.Since) >= disputeTime {
			p := problem.RingConflict.NewConflict(strings.Join(d.Ranges, ", "), self, other)
			list = append(list, withRemedy(p, "reconnect %s, or remove %s with %s if it is gone", other, d.Peer, nodeext.TermTakeOver))
		}
	}
	return list
}

// addressConflicts returns the duplicates on this host, followed by the duplicates that other hosts
// have of the addresses on this host.
func (m *Monitor) addressConflicts(s *diagnose.Snapshot) (list []problem.Problem) {
	self, heard := hostName(s, s.Mesh.Name), m.current()
	add := func(addr netip.Addr, duplicate, rightful string) {
		p := problem.AddressConflict.NewConflict(addr.String(), duplicate, rightful)
		list = append(list, withRemedy(p, "restart %s to give it a new address", duplicate))
	}
	for _, d := range m.duplicates(*s.IPAM) {
		holder := heard[d.peer].Holders[d.addr]
		if holder == "" {
			m.poke() // so that the next report has the name
		}
		add(d.addr, d.owner+" on "+self, cmp.Or(holder, "a container")+" on "+hostName(s, d.peer))
	}
	for _, p := range slices.Sorted(maps.Keys(heard)) {
		holders := m.holders(heard[p].Duplicates)
		for _, addr := range slices.SortedFunc(maps.Keys(holders), netip.Addr.Compare) {
			add(addr, heard[p].Duplicates[addr]+" on "+hostName(s, p), holders[addr]+" on "+self)
		}
	}
	return list
}

// hostName returns the nickname of a peer, or its name if it has no known nickname.
func hostName(s *diagnose.Snapshot, name peer.Name) string {
	if name == 0 {
		return "an unknown peer"
	}
	member, _ := s.Member(name) // zero if the peer has left
	return cmp.Or(member.Nickname, name.String())
}

// duplicate is an address that is in use on this host although it belongs to another peer.
type duplicate struct {
	addr  netip.Addr
	owner string    // on this host
	peer  peer.Name // which has allocated the address too
}

// duplicates returns the duplicates on this host. It skips containers that have exited, because they
// give up a lost address before they start again.
func (m *Monitor) duplicates(st ipam.Status) (list []duplicate) {
	add := func(id string, addr netip.Addr, p peer.Name) {
		if !m.cfg.Exited(id) {
			list = append(list, duplicate{addr, m.cfg.Describe(id), p})
		}
	}
	for _, s := range st.Strays {
		if s.Denied {
			add(s.Owner, s.Addr, s.Peer)
		}
	}
	for _, h := range st.Lost {
		add(h.Owner, h.Addr.Addr(), diagnose.RangeOf(st.Entries, h.Addr.Addr()).Peer)
	}
	return list
}

// holders returns the local owners of those addresses among the keys of addrs that are allocated here.
func (m *Monitor) holders(addrs map[netip.Addr]string) map[netip.Addr]string {
	found := map[netip.Addr]string{}
	if len(addrs) == 0 || m.cfg.IPAM == nil {
		return found
	}
	for _, o := range m.cfg.IPAM.Owners() {
		for _, p := range o.Addrs {
			if _, asked := addrs[p.Addr()]; asked {
				found[p.Addr()] = m.cfg.Describe(o.Owner)
			}
		}
	}
	return found
}
