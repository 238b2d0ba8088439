package device

import (
	"regexp"
	"strings"
)

// cardNames matches the usual names of network cards.
var cardNames = regexp.MustCompile(`^e(th|n[ospx]|m?\d)`)

// LeadsToLAN reports whether a device would connect a bridge to other machines if it were a port of that bridge.
// The kind of a network card is "device" or empty.
func LeadsToLAN(kind, name string) bool {
	switch kind {
	case "", "device", "bond", "team", "vlan", "dsa", "macvlan", "geneve", "gretap", "ip6gretap", "batadv":
		return true
	case "vxlan":
		return !strings.HasPrefix(name, "vxlan-") // our own tunnels lead to the overlay
	case "veth":
		return cardNames.MatchString(name) // the uplink of a host that is a container itself
	}
	return false
}
