package hostnet

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/dnshold"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
)

// The functions in this file read the kernel's state in the calling thread's network namespace. They
// change nothing and need no Host, so a diagnostic tool can call them beside a running daemon.

// Obstacles evaluates the firewall rules of other programs, and returns the rules and policies that drop
// the traffic by default or that single out a part of it. Use it to explain lost packets, or to check a
// host before the first [Open]: it assumes that a Host has added its own rules.
//
// Obstacles reads nftables and iptables-legacy. If it fails, it also returns the obstacles found so far.
func Obstacles(t traffic.Spec) ([]traffic.Obstacle, error) {
	return firewall.Obstacles(t)
}

// OverriddenChains returns the chains of iptables, such as "ip filter ufw-user-forward", in which a denial
// for the overlay's range has no effect, because the rules of a Host accept the packets first. Use it to
// warn an administrator who relies on that denial. Routed traffic is considered only if exposed is set.
func OverriddenChains(bridge string, overlay netip.Prefix, exposed bool) ([]string, error) {
	return firewall.Overridden(bridge, overlay, exposed)
}

// UnencryptedDrops returns how many outgoing tunnel packets the firewall rules for a bridge have dropped
// because the packets were about to leave unencrypted. Compare two results: the number grows only while
// the kernel does not apply the IPsec policies. It is 0 if the rules are missing or cannot be read, and
// restarts when they are rewritten.
func UnencryptedDrops(bridge string) uint64 {
	return tunnelguard.Blocked(firewall.Table(bridge))
}

// CheckDNSSharing returns nil if a node's name server could share port 53 with the other servers of the
// host. Otherwise the name server has to bind port 53 itself, so check that the port is free.
func CheckDNSSharing() error {
	return dnshold.CheckSharing()
}
