// Package tunnelguard has the nftables rules that keep the packets of encrypted VXLAN tunnels from
// leaving or entering a host in plaintext.
//
// The IPsec policies of package fastdp/ipsec do the same, but another program can flush them, outrank
// them, or turn them off with the sysctls disable_xfrm and disable_policy. Either guard is sufficient,
// and no single action removes both.
//
// The rules have no table of their own. They belong in the table "inet overweave-BRIDGE", with the host's other
// firewall rules. The exception is the rule for a host whose uplink is a bridge port, which needs a table of the
// bridge family.
package tunnelguard

import "net/netip"

// The request IDs of our IPsec associations are in this range, which makes the associations recognizable.
const (
	FirstReqID = 0x4f57_0000
	LastReqID  = 0x4f57_ffff
)

// Rules describes the guard. Without Ports, there are no rules.
type Rules struct {
	Ports []uint16 // guarded UDP ports, sorted
	Plain []Tunnel // tunnels that are unencrypted on purpose, as in a trusted subnet
	Level Level
}

// A Tunnel identifies the packets between two hosts. Port is the destination port in both directions.
type Tunnel struct {
	Local, Remote netip.Addr
	Port          uint16
}

// Level says how much of the guard a kernel supports.
type Level uint8

const (
	// Unsupported means that the kernel cannot provide the guard.
	Unsupported Level = iota
	// AnyIPsec means that the guard cannot tell our associations from the associations of another VPN.
	AnyIPsec
	// Complete means that the guard requires our own associations.
	Complete
)

// Empty reports whether r results in no rules.
func (r Rules) Empty() bool { return len(r.Ports) == 0 || r.Level == Unsupported }
