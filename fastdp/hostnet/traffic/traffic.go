// Package traffic describes the packets that a host's firewall has to accept for an overlay, and the
// obstacles that may drop them. Use it with hostnet.Obstacles to explain why packets are lost:
//
//	list, err := hostnet.Obstacles(traffic.Spec{Kind: traffic.Bridged, Bridge: hostnet.DefaultBridge})
//	for _, o := range list {
//		fmt.Println(o.Cause, o.Fix)
//	}
//
// The package is plain data, and compiles on every operating system. It serves diagnostic tools, and
// its API may change in any release.
package traffic

import "net/netip"

// A Spec describes packets that a host's firewall has to accept.
type Spec struct {
	Kind   Kind
	Bridge string
	IPv6   bool
	Subnet netip.Prefix // of the containers; zero if it is not known
	Port   uint16       // for ToDNS and FromPeers
	ESP    bool         // for FromPeers: tunnels are encrypted in the kernel

	// Interface is the host's interface in the containers' named network. It is empty for the default
	// network, and if the host has no such interface.
	Interface string `json:",omitempty"`
}

// A Kind says where packets come from and where they go.
type Kind string

// The kinds of traffic. Their values are used in messages.
const (
	Bridged   Kind = "traffic between containers"
	Routed    Kind = "traffic from containers to other networks"
	ToDNS     Kind = "DNS queries from containers"
	FromPeers Kind = "traffic from peers"
)

// An Obstacle is a part of the host's firewall that can drop the packets of a [Spec].
type Obstacle struct {
	Cause string
	// Fix is a shell command that accepts the traffic. It is empty if there is no safe command.
	Fix    string
	Extent Extent
	// Deliberate is set for a rule that singles the traffic out, as on a host that is meant only to dial out.
	Deliberate bool
	// CutsOff is set if the traffic is Bridged or Routed, and none of its TCP connections can be established.
	CutsOff bool
}

// String returns the cause, and the command in backquotes.
func (o Obstacle) String() string {
	if o.Fix == "" {
		return o.Cause
	}
	return o.Cause + ": `" + o.Fix + "` accepts it"
}

// An Extent says how much of the traffic an [Obstacle] drops.
type Extent uint8

const (
	// Some means that a rule drops only a part of the traffic, such as the packets of one container.
	Some Extent = iota
	// Excepted means that the traffic is dropped by default, but that a rule for just this traffic may accept it.
	Excepted
	// Likely means that the traffic is dropped by default, and that only unrelated rules may accept it.
	Likely
	// All means that no packet passes.
	All
)

// Suspected starts the description of an [Obstacle] that is [Likely].
const Suspected = "unless a rule accepts it, "
