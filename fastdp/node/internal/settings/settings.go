// Package settings compares a node's settings with the settings of its previous run and of its peers. The result
// for each setting is listed in docs/reference/settings.md.
package settings

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// Shared holds the settings that a node announces to its peers; see docs/protocol/node.md. Defaults are filled in,
// and a zero field means that the feature is off.
type Shared struct {
	Range         netip.Prefix  `json:"range,omitzero"`
	DefaultSubnet netip.Prefix  `json:"subnet,omitzero"`
	ReclaimAfter  time.Duration `json:"reclaimAfter,omitempty"`
	IPv6          bool          `json:"ipv6,omitempty"`
	Range6        netip.Prefix  `json:"range6,omitzero"`  // zero if it is derived
	Subnet6       netip.Prefix  `json:"subnet6,omitzero"` // likewise
	Domain        string        `json:"domain,omitempty"` // in lower case, without the final dot
	MTU           int           `json:"mtu,omitempty"`
	SpoofGuard    bool          `json:"spoofGuard,omitempty"`
	// AddressGuard can change during a run; see [Peers.SetAddressGuard].
	AddressGuard bool `json:"addressGuard,omitempty"`
}

// Record holds the settings that a node stores for its next run.
type Record struct {
	Shared
	Name     peer.Name    `json:"name"`
	Port     uint16       `json:"port"`
	Mode     hostnet.Mode `json:"mode"`
	Resolver string       `json:"resolver,omitempty"` // the listen address of the DNS server
	Expose   bool         `json:"expose,omitempty"`

	Security    mesh.Security  `json:"security,omitempty"` // the weakest accepted handshake; empty without a password
	Trusted     []netip.Prefix `json:"trusted,omitempty"`
	RAGuard     bool           `json:"raGuard,omitempty"`
	Backstop    bool           `json:"backstop,omitempty"`
	DockerGuard bool           `json:"dockerGuard,omitempty"`
}

// CheckMode returns an error if the mode of this run cannot isolate the running members of named networks, or
// enforce the access rules of running workloads. Call
// it before the host is changed, because a change of the mode removes the bridge to which they are attached.
func CheckMode(previous, now hostnet.Mode, running []workload.Record) error {
	for _, att := range running {
		if att.Restricted() && now == hostnet.ModeFastdp {
			return fmt.Errorf("mode changed from %s to %s, which cannot enforce the access rules of %s; restore the mode, or first detach the workloads that have rules",
				previous, now, att.ID)
		}
		if att.Network != "" && now == hostnet.ModeFastdp {
			return fmt.Errorf("mode changed from %s to %s, which cannot isolate %s in network %s; restore the mode, or first detach the members of named networks",
				previous, now, att.ID, att.Network)
		}
	}
	return nil
}

func contains(outer, inner netip.Prefix) bool {
	return outer.Contains(inner.Addr()) && outer.Bits() <= inner.Bits()
}

func prefixText(p netip.Prefix, zero string) string {
	if !p.IsValid() {
		return zero
	}
	return p.String()
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

func orOff(value string) string { return cmp.Or(value, "off") }

func delayText(d time.Duration) string {
	if d == 0 {
		return "off"
	}
	return d.String()
}
