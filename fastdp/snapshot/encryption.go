package snapshot

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// Encryption is the status of an ipsec.Protector. Packet counters are updated during each sweep.
type Encryption struct {
	Ports   []uint16 `json:"ports"` // guarded ports
	Tunnels []Tunnel `json:"tunnels,omitempty"`
	// Adopted, Repaired and Removed count the policies and associations that were adopted from a
	// previous run, repaired after another program changed them, and removed because they were
	// unused.
	Adopted  uint64 `json:"adopted"`
	Repaired uint64 `json:"repaired"`
	Removed  uint64 `json:"removed"`
	Error    string `json:"error,omitempty"` // error from the last sweep
	// Errors holds the kernel's current IPsec error counters by their names in /proc/net/xfrm_stat. They
	// include the errors of other programs in the network namespace. It is nil without CONFIG_XFRM_STATISTICS.
	Errors map[string]uint64 `json:"errors,omitempty"`
}

// Tunnel describes the state between two addresses.
type Tunnel struct {
	Local, Remote netip.Addr
	Port          uint16    `json:"port"`
	Peer          peer.Name `json:"peer,omitempty" metric:"label=peer"` // remote peer of the newest tunnel
	Open          int       `json:"open"`                               // number of open tunnels; 0 while the state is on hold
	Action        string    `json:"action"`
	SPI           uint32    `json:"spi,omitempty"` // SPI of outbound packets
	Sent          uint64    `json:"sent"`          // packets sent with the current associations
	Received      uint64    `json:"received"`
	// Dropped counts the packets for the current associations that arrived corrupted, or too late for the
	// replay window.
	Dropped uint64 `json:"dropped,omitempty"`
	// Offloaded is true once the current outbound association has sent a GSO packet with the kernel's ESP
	// offload, which is in the modules esp4_offload and esp6_offload. Package ipsec never loads them.
	Offloaded bool   `json:"offloaded,omitempty"`
	Error     string `json:"error,omitempty"`
}
