package diagnose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/ipam/network"
)

// networkProblems returns the conflicts between named networks, and the hosts that do not isolate them. s may be nil.
func networkProblems(s *network.Status) (list []problem.Problem) {
	if s == nil {
		return nil
	}
	for _, pair := range s.Conflicts {
		list = append(list, problem.NetworkConflict.New(pair[0].Name, "networks %s and %s conflict, and accept no new containers", pair[0], pair[1]))
	}
	for _, n := range s.Yielded {
		list = append(list, problem.NetworkDuplicate.New(n.ID, "network %s has yielded its name or subnet to another network", n))
	}
	for _, n := range s.Doubtful {
		list = append(list, problem.NetworkInDoubt.New(n.Name, "network %s may have been removed, and is kept for lack of evidence", n))
	}

	var reasons []string
	hosts := map[string][]string{}
	for _, p := range s.Unenforced {
		if hosts[p.Reason] == nil {
			reasons = append(reasons, p.Reason)
		}
		hosts[p.Reason] = append(hosts[p.Reason], fmt.Sprintf("%s(%s)", p.Name, p.Nickname))
	}
	for _, reason := range reasons {
		names := strings.Join(hosts[reason], ", ")
		list = append(list, problem.NetworkUnenforced.New(names, "network isolation is not enforced on %s: %s", names, reason))
	}
	return list
}

// networkOf returns the named network that contains an address.
func (s *Snapshot) networkOf(addr netip.Prefix) (n network.Network, ok bool) {
	if s.Networks == nil {
		return n, false
	}

	if s.subnets == nil {
		s.subnets = new(index.Prefixes)
		for i, n := range s.Networks.Networks {
			s.subnets.Add(n.Subnet, i)
			s.subnets.Add(n.Subnet6, i)
		}
	}

	for _, i := range s.subnets.Containing(addr) {
		if n := s.Networks.Networks[i]; !slices.Contains(s.Networks.Yielded, n) {
			return n, true
		}
	}
	return n, false
}

func (s *Snapshot) describeSubnet(subnet netip.Prefix) string {
	if n, ok := s.networkOf(subnet); ok && n.Subnet == subnet {
		return fmt.Sprintf("subnet %s of network %s", subnet, n.Name)
	}
	return "subnet " + subnet.String()
}

// sharedSubnets finds the workloads of the default network that look separated from the others, but are not.
func (s *Snapshot) sharedSubnets() (list []problem.Problem) {
	if s.IPAM == nil {
		return nil
	}
	standard, _ := netip.ParsePrefix(s.IPAM.DefaultSubnet) // the allocator has formatted it
	reported := map[netip.Prefix]bool{}
	for _, w := range s.Workloads {
		if w.Network != "" {
			continue
		}
		for _, addr := range w.Addresses {
			subnet := addr.Masked()
			chosen := subnet != w.DefaultSubnet // a change of the default subnet is a problem of its own
			if chosen && standard.Contains(addr.Addr()) && addr.Bits() > standard.Bits() && !reported[subnet] {
				reported[subnet] = true
				list = append(list, problem.SubnetShared.New(subnet.String(),
					"subnet %s is not isolated: containers in the default subnet %s get addresses in it too", subnet, standard))
			}
			if n, ok := s.networkOf(addr); ok {
				list = append(list, problem.SubnetShared.New(w.Name,
					"%s is in the default network, but its address %s is in network %s, so its names do not resolve", w.Name, addr.Addr(), n))
			}
		}
	}
	return list
}
