package device

import "net/netip"

// HostRouting describes how the host forwards packets outside the overlay.
type HostRouting struct {
	Routes                  []HostRoute
	Forwarding, Forwarding6 bool
}

// HostRoute is a route in any of the host's tables.
type HostRoute struct {
	Prefix netip.Prefix
	OnLink bool // it has no gateway
	Usable bool // it does not discard packets, and its interface has a carrier
}

// Reaches reports whether the host has a usable route to at least a part of a subnet, and whether that route is
// more specific than a default route. Only a default route reaches a prefix of length 0.
func (h HostRouting) Reaches(subnet netip.Prefix) (reaches, specific bool) {
	var best HostRoute
	for _, r := range h.Routes {
		switch {
		case !r.Prefix.Overlaps(subnet):
		case r.Prefix.Bits() > subnet.Bits():
			if r.Usable && subnet.Bits() > 0 {
				return true, true
			}
		case r.Prefix.Bits() > best.Prefix.Bits(), r.Prefix == best.Prefix && r.Usable:
			best = r
		}
	}
	return best.Usable, best.Usable && best.Prefix.Bits() > 0
}
