package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// overlapRemedy uses the terms that a node rewords, like the remedies in package problem.
const overlapRemedy = "restart those peers with this host's Config.Range, or this host with their range; " +
	"remove the peers that are gone for good with Allocator.TakeOver"

func (s *Snapshot) addresses() []problem.Problem {
	list := problem.IPv6Disabled.NewEach(s.IPv6Off)
	if s.AddressTrouble != "" {
		list = append(list, problem.HostAddressMissing.New("", "the host has no address on the overlay: %s", s.AddressTrouble))
	}
	storeTrouble := s.DiskTrouble
	if a := s.IPAM; a != nil {
		storeTrouble = cmp.Or(storeTrouble, a.StoreError)
		if why := paused(a); why != "" {
			p := problem.AllocationPaused.New(a.Range, "addresses cannot be allocated: %s", why)
			if a.Overlap {
				p.Remedy = overlapRemedy
			}
			list = append(list, p)
		}
		list = append(list, unverifiedAddresses(a)...)
		if a.MajorityLost {
			list = append(list, problem.MajorityLost.New(a.Range, "no majority of %s is reachable, so the addresses of lost hosts are not reclaimed", describeVoters(a)))
		}
		for _, e := range a.Exhausted {
			p := problem.SubnetFull.New(e.Subnet.String(), "%s has no free address", s.describeSubnet(e.Subnet))
			if e.Shortage != "" {
				p.Text += " here: " + e.Shortage
			}
			list = append(list, p)
		}
	}
	list = append(list, problem.StoreFailed.NewEach(storeTrouble)...)
	return append(list, outdatedAddresses(s.IPAM6)...)
}

// paused returns the reason why addresses cannot be allocated, unless the reason is a normal phase that no
// request is waiting on. The address ring is created on demand by the first allocation, and the hold-down
// after a start ends by itself.
func paused(s *ipam.Status) string {
	waiting := len(s.PendingAllocates)+len(s.PendingClaims) > 0 || s.Paxos != nil && s.Paxos.KnownNodes < s.Paxos.Quorum
	noRing := len(s.Entries) == 0 && !s.Released && !s.DuplicateName
	switch {
	case s.Overlap: // it needs attention even if no call waits
		return s.NotGiving
	case !waiting && (noRing || s.HoldDown):
		return ""
	case noRing && s.Paxos != nil:
		return s.NotGiving + ": " + s.State
	}
	return s.NotGiving
}

// unverifiedAddresses reports the stored addresses that a request needs, but that wait for the
// unreachable peer which now owns their range. The allocator itself is not paused then.
func unverifiedAddresses(s *ipam.Status) []problem.Problem {
	if s.NotGiving != "" {
		return nil
	}

	var waiting []string
	for _, h := range s.InDoubt {
		needed := slices.ContainsFunc(s.PendingClaims, func(c ipam.PendingClaim) bool { return c.Ident == h.Owner })
		if !needed {
			continue
		}

		if e := RangeOf(s.Entries, h.Addr.Addr()); !e.IsKnownPeer {
			waiting = append(waiting, fmt.Sprintf("%s is in a range of the unreachable peer %s", h.Addr.Addr(), cmp.Or(e.Nickname, e.Peer.String())))
		}
	}
	if len(waiting) == 0 {
		return nil
	}

	return []problem.Problem{problem.AllocationPaused.New(s.Range, "stored addresses cannot be used yet: %s", phrase.AndMore(waiting[0], len(waiting)))}
}

// RangeOf returns the entry of a ring that contains addr.
func RangeOf(ring []ipam.Entry, addr netip.Addr) (found ipam.Entry) {
	for _, e := range ring { // in address order
		if first, err := netip.ParseAddr(e.Token); err == nil && !addr.Less(first) {
			found = e
		}
	}
	return found
}

// outdatedAddresses returns a problem for each address from a previous IPv6 range. s may be nil.
func outdatedAddresses(s *ipam.BlockStatus) (list []problem.Problem) {
	if s == nil {
		return nil
	}
	for _, h := range s.Outdated {
		list = append(list, problem.AddressOutdated.New(h.Owner, "%s must be restarted: its address %v is not in the IPv6 range %v", h.Owner, h.Addr, s.Range))
	}
	return list
}

// describeVoters names the voters, so that the operator knows which hosts to start.
func describeVoters(a *ipam.Status) string {
	if len(a.Voters) == 0 {
		return "the hosts"
	}

	nicknames := make(map[peer.Name]string)
	for _, p := range a.Peers {
		nicknames[p.Peer] = p.Nickname
	}

	var names []string
	for _, p := range a.Voters {
		names = append(names, cmp.Or(nicknames[p], p.String()))
	}

	return "the voters (" + strings.Join(names, ", ") + ")"
}
