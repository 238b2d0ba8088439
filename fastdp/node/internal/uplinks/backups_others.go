//go:build !linux

package uplinks

import "net/netip"

// lookUpHop finds no route, because only Linux has a node.
func lookUpHop(_, _ netip.Addr) (hop firstHop, routed bool) { return firstHop{}, false }
