// Package routing keeps the host from forwarding packets between named networks while the nftables rules are missing,
// for example after "nft flush ruleset". It uses routing rules, which no firewall tool touches.
package routing

import "net/netip"

// Interfaces describes the host's interfaces on the overlay. Without Names, it needs no rules.
type Interfaces struct {
	// Names are the host's interfaces in named networks, which need not exist yet.
	Names []string
	// Named are the host's addresses on those interfaces, and Default its addresses on the bridge, each with the
	// prefix length of its subnet.
	Named, Default []netip.Prefix
}
