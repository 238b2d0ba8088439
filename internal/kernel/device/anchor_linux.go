package device

import "github.com/vishvananda/netlink"

// anchorMTU is the largest MTU, because the MTU of an anchor limits the devices that depend on it.
const anchorMTU = 65535

// EnsureAnchor creates a veth pair that stays down and carries no frames. Other devices name it as
// their lower device, so that the kernel deletes them with it. The error wraps [ErrWrongKind] if
// other devices have the names.
func EnsureAnchor(name, peer, owner string) (done Changes, err error) {
	a, b, done, err := findOrCreatePair(Pair{Inner: name, Outer: peer, MTU: anchorMTU, Owner: owner})
	for _, end := range []netlink.Link{a, b} {
		if err == nil && end.Attrs().Alias != aliasOf(owner, end.Attrs().Name) {
			err = netlink.LinkSetAlias(end, aliasOf(owner, end.Attrs().Name))
		}
	}
	return done, failed(err, "setting up the veth pair %s, %s", name, peer)
}
