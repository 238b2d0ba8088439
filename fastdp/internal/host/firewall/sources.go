package firewall

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/netmac"
)

// Every packet from a network to the host or through it passes the source checks. A long list of subnets is
// therefore split into a tree of chains.
const (
	maxChecks  = 8 // the subnets that one chain checks
	branchBits = 3 // a chain has up to 2^branchBits branches for each IP version
	maxDepth   = 4 // the kernel allows 16 nested chains
)

// A source is a subnet, and the only interface on which its packets may arrive.
type source struct {
	subnet netip.Prefix
	in     string
}

func (f Rules) sources() (sources []source) {
	for _, n := range f.Networks {
		for _, p := range n.subnets() {
			sources = append(sources, source{p, n.Interface})
		}
	}
	return sources
}

// callSourceChecks returns the rules that send a packet to the source checks if it can fail them: if it has arrived
// from a network, or claims to.
func (f Rules) callSourceChecks(name string) []rule {
	rules := []rule{{in: startingWith(netmac.HostPrefix), verdict: goTo, chain: name}}
	for _, p := range slices.SortedFunc(maps.Values(commonPrefixes(f.sources())), netip.Prefix.Compare) {
		rules = append(rules, rule{from: inside(p), verdict: goTo, chain: name})
	}
	return rules
}

// sourceChecks returns the chain that drops packets with a forged source address, after the chains that it needs.
// The host would send its response to such a packet into another network.
func (f Rules) sourceChecks(name string) []chain {
	chains := checkSources(name, f.sources(), maxDepth)
	root := &chains[len(chains)-1]
	root.rules = slices.Insert(root.rules, 0, rule{in: named("lo"), verdict: goBack})
	return chains
}

// checkSources returns a tree of chains with the root last.
func checkSources(name string, sources []source, depth int) (chains []chain) {
	var rules []rule
	var branches map[netip.Prefix][]source
	if len(sources) > maxChecks && depth > 0 {
		sources, branches = split(sources)
	}
	for _, s := range sources {
		rules = append(rules, rule{in: named(s.in), from: inside(s.subnet), verdict: goBack}, rule{from: inside(s.subnet), verdict: drop})
	}
	for i, p := range slices.SortedFunc(maps.Keys(branches), netip.Prefix.Compare) {
		branch := fmt.Sprint(name, "-", i)
		chains = append(chains, checkSources(branch, branches[p], depth-1)...)
		rules = append(rules, rule{from: inside(p), verdict: goTo, chain: branch})
	}
	network := startingWith(netmac.HostPrefix)
	rules = append(rules, rule{in: network, from: inside(linkLocal6), verdict: goBack}, rule{in: network, verdict: drop})
	return append(chains, chain{name, noHook, rules})
}

// commonPrefixes returns the smallest prefix that contains the sources of each IP version. The key is true for IPv6.
func commonPrefixes(sources []source) map[bool]netip.Prefix {
	common := map[bool]netip.Prefix{}
	for _, s := range sources {
		p, found := common[is6(s.subnet)]
		if !found {
			p = s.subnet
		}
		for p.Bits() > s.subnet.Bits() || !p.Contains(s.subnet.Addr()) {
			p = netip.PrefixFrom(p.Addr(), p.Bits()-1)
		}
		common[is6(s.subnet)] = p.Masked()
	}
	return common
}

// split divides the common prefixes into branches. It also returns the sources that are too large for a branch.
func split(sources []source) (large []source, branches map[netip.Prefix][]source) {
	common := commonPrefixes(sources)
	branches = map[netip.Prefix][]source{}
	for _, s := range sources {
		if bits := common[is6(s.subnet)].Bits() + branchBits; s.subnet.Bits() < bits {
			large = append(large, s)
		} else {
			p := netip.PrefixFrom(s.subnet.Addr(), bits).Masked()
			branches[p] = append(branches[p], s)
		}
	}
	return large, branches
}
