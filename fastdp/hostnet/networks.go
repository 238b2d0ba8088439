package hostnet

import (
	"context"
	"net/netip"
)

// Network returns the [Attachment.Network] of a port, even if a previous run attached the port. It
// returns the zero Prefix for an unknown port or a port in the default network.
func (h *Host) Network(port string) netip.Prefix { return h.engine().Gate().Port(port).Network }

// Suspend takes a port down and keeps it down, or brings it up again. The workload keeps its
// interface and its addresses, but exchanges no frames. Use it for the members of a network whose
// subnet may belong to another network now. Suspend ignores a port that is not attached, and
// [Host.Attach] fails for a suspended port.
//
// The port stays down while no Host is running. The next Host brings it up, unless Suspend is
// called again before [Host.Run].
func (h *Host) Suspend(port string, suspended bool) error {
	return h.engine().Suspend(port, suspended)
}

// JoinNetwork makes the host itself a member of the named network with an IPv4 subnet. It gives the
// host an interface with the addresses, which members can use as their gateway. The host masquerades
// their connections to the outside, and routes nothing else into the network except to published
// ports. It does not turn on IP forwarding. The host itself offers the members only DNS, DHCP and ping.
//
// JoinNetwork is idempotent, and repairs the interface. It returns the names of the bridge port and of
// the interface; pass the port to [Host.Detach] to leave the network. Until then the host stays a member,
// also across restarts.
func (h *Host) JoinNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	return h.engine().JoinNetwork(ctx, network, addrs, false)
}

// ExposeNetwork is like [Host.JoinNetwork], but the members can reach all of the host's ports until
// JoinNetwork is called. After a restart, call it again, or set [Attachment.Exposed] in [Config.Attached].
func (h *Host) ExposeNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix) (port, iface string, err error) {
	return h.engine().JoinNetwork(ctx, network, addrs, true)
}
