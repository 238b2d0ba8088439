package firewall

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/netmac"
)

// A Network is a named network in which the host has an interface.
type Network struct {
	Interface string
	Addresses []netip.Prefix // of the host, each with the prefix length of its subnet
	// Exposed lets the network's members reach all of the host's ports; see offers_linux.go.
	Exposed bool
}

func (n Network) equal(other Network) bool {
	return n.Interface == other.Interface && n.Exposed == other.Exposed && slices.Equal(n.Addresses, other.Addresses)
}

func (n Network) subnets() (list []netip.Prefix) {
	for _, addr := range n.Addresses {
		list = append(list, addr.Masked())
	}
	return list
}

// gatewayBridge is where Docker connects the containers of our networks for their default route.
const gatewayBridge = "docker_gwbridge"

// networksTable returns the rules with which the host routes from a named network to the outside, and back only
// for replies and published ports. It never routes between networks. The rules turn on connection tracking,
// which slows down every packet, so they are left out if nothing needs them.
func (f Rules) networksTable() table {
	if len(f.Networks) == 0 && f.Docker == "" {
		return table{}
	}

	const invited, sources = "invited", "sources"
	const fromNetwork, toNetwork = "from-network", "to-network"
	network, bridge := startingWith(netmac.HostPrefix), named(f.Bridge)
	forward := []rule{
		{in: network, verdict: goTo, chain: fromNetwork},
		{out: network, verdict: goTo, chain: toNetwork},
	}
	leaving := []rule{
		{in: network, verdict: jump, chain: sources},
		{in: network, out: network, verdict: drop},
		{in: network, out: bridge, verdict: drop},
	}
	entering := []rule{{in: bridge, out: network, verdict: drop}}

	var nat []rule
	for _, r := range f.Routes {
		if !r.Gateway || !r.NoMasquerade || r.Device == f.Bridge {
			continue
		}
		nat = append(nat, rule{from: inside(r.Members), to: inside(r.Prefix), verdict: goBack})
		if r.Inbound {
			entering = append(entering, rule{out: network, from: inside(r.Prefix), to: inside(r.Members)})
		}
	}
	entering = append(entering, rule{out: network, verdict: goTo, chain: invited})

	if f.Docker != "" {
		gateway := named(gatewayBridge)
		leaving = append(leaving,
			rule{in: network, out: named(f.Docker), verdict: goTo, chain: invited},
			rule{in: network, out: gateway, verdict: goTo, chain: invited},
		)
		forward = append(forward,
			rule{in: bridge, out: gateway, verdict: goTo, chain: invited},
			rule{in: gateway, out: bridge, verdict: goTo, chain: invited},
		)
	}

	if len(f.Networks) > 0 {
		nat = append(nat, rule{out: bridge, verdict: goBack}) // bridged, even if the kernel is too old to tell
	}
	for _, n := range f.Networks {
		for _, p := range n.subnets() {
			nat = append(nat, rule{out: notNamed(n.Interface), from: inside(p), to: outside(p), verdict: masquerade})
		}
	}

	chains := append(f.sourceChecks(sources),
		chain{invited, noHook, []rule{{state: reply}, {state: related}, {state: published}, {verdict: drop}}},
		chain{fromNetwork, noHook, leaving},
		chain{toNetwork, noHook, entering},
		chain{"forward", forwardHook, forward},
	)

	// Without an interface in a network, the host has no sources to check.
	if len(f.Networks) > 0 {
		chains = append(chains, chain{"input", inputHook, f.callSourceChecks(sources)})
	}
	if len(nat) > 0 {
		chains = append(chains, natChain(nat))
	}
	return table{chains: chains}
}
