package acl

import (
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
)

// Direction is the direction of a connection as seen by a [Subject].
type Direction uint8

// Directions.
const (
	Ingress Direction = iota // to the subject
	Egress                   // from the subject
)

// String returns "ingress" or "egress".
func (d Direction) String() string {
	if d == Egress {
		return "egress"
	}
	return "ingress"
}

// Update describes a change to a host's rules. It is applied atomically, with removals before additions.
//
// Each [Subject] has a [Chain]. The chain accepts a new connection if one of its blocks contains the peer's
// address, or if it has an [Entry] for a class of the peer. It denies everything else. A class is a set of
// addresses that no rule on this host tells apart. A packet therefore needs a fixed number of lookups,
// regardless of the number of rules and peers.
//
// For ordered rules, a subject's chain only links the steps of a tier to the chain of the next tier.
// Subjects with the same rules in a tier can then share its steps. Each [Step] needs the same fixed
// number of lookups.
type Update struct {
	// Reset reports that the update contains all rules and replaces the current rules.
	Reset bool

	RemovedSubjects, AddedSubjects []Subject
	RemovedMembers, AddedMembers   []Member
	RemovedChains, AddedChains     []Chain // removed with their blocks and entries; in an order that never leaves a reference dangling
	AddedEntries                   []Entry

	// Internet, if not nil, replaces the members of [InternetClass]. Only a node's access rules use it.
	Internet *Spans
}

// InternetClass is the class of the addresses in [Update.Internet]. It belongs to no [Grouping], so
// its members may have other classes too. Only a node's access rules use it. The value is far above
// the IDs of other classes, and is the same in both byte orders.
const InternetClass uint32 = 0xfffdfdff

// HostClass is like [InternetClass] for the host itself. It has no members, because the hook in which a packet is
// judged shows whether the host is its peer.
const HostClass uint32 = 0xfffcfcff

// Subject is an address on this host whose connections are restricted. An address has one chain for each direction.
type Subject struct {
	Addr      netip.Addr
	Direction Direction
	Chain     uint32
	// ToNode marks a further egress chain, for connections to this host itself.
	ToNode bool
	// Refuse makes the host answer the connections that an egress chain denies, so that they fail at once.
	// Only a node's access rules use it.
	Refuse bool
}

// Chain holds the traffic allowed in one direction for a group of subjects. Its blocks do not
// overlap and never change.
type Chain struct {
	ID        uint32
	Direction Direction
	Blocks    []Block
	Groupings [2]bool // whether the chain may have entries for classes, by Grouping

	// If Tier is not 0, the chain with that ID decides. If that chain passes, the chain with the ID
	// Next decides, and if Next is 0, the connection is accepted.
	Tier, Next uint32
	// Both reports that Next also decides if Tier has accepted, so that both chains can deny.
	Both bool
	// Steps, if not empty, take the place of blocks and entries. The first step that matches
	// decides. The chain passes if no step matches.
	Steps []Step
	// IPv6 tells the family of the subjects of a chain with steps. Each family has its own chain.
	IPv6 bool
	// Shared reports that the chain only holds blocks and entries for the steps of other chains.
	Shared bool
	// FirstPort and LastPort enclose all ports of a shared chain. Comparing them is much cheaper
	// than a lookup.
	FirstPort, LastPort uint16
}

// Step applies an action to the connections that match the blocks or entries of a shared chain.
type Step struct {
	Match  Chain
	Action Action
}

// Action is the effect of a [Step].
type Action string

// Actions. Any other value denies.
const (
	Accept Action = "Accept"
	Deny   Action = "Deny"
	Pass   Action = "Pass" // skip the remaining steps
)

// Entry makes a chain accept connections with the members of a class. The ports of different entries for a chain and a class do not
// overlap.
type Entry struct {
	Chain, Class uint32
	Ports        PortRange
}

// Grouping is 0 or 1, and selects one of two independent ways to divide peers into classes. A single partition would
// need a class for every combination of the two.
type Grouping uint8

// Member is an address that belongs to a class. It may have a class in each grouping.
type Member struct {
	Addr     netip.Addr
	Grouping Grouping
	Class    uint32 // unique across both groupings
}

// Empty reports whether the update changes nothing.
func (u *Update) Empty() bool {
	return !u.Reset && u.Internet == nil && len(u.RemovedSubjects)+len(u.AddedSubjects)+len(u.RemovedMembers)+len(u.AddedMembers)+
		len(u.RemovedChains)+len(u.AddedChains)+len(u.AddedEntries) == 0
}

// Endpoint is the bridge port of a workload. Rules recognize a workload by its addresses, so the port
// must drop the frames that the workload sends with other addresses.
type Endpoint struct {
	Port  string           // the host's end of the workload's interface; it need not exist yet
	MAC   net.HardwareAddr // of the workload's end
	Addrs []netip.Addr
	// OpenIngress reports that the workload's own rules do not restrict who may reach it. It has no
	// ingress chain, or has that chain only to enforce the rules of its peers.
	//
	// Rules cannot protect a workload from broadcast, nor from the multicast groups that the kernel
	// joins by itself, such as 224.0.0.1. Unless OpenIngress is set, the port may drop that traffic.
	OpenIngress bool
}

// Denial describes a denied packet that would have opened a connection.
type Denial struct {
	allow.Connection
	SourcePort uint16
	Direction  Direction // as seen by the subject whose chain denied the packet
	Length     int       // of the IP packet in bytes; 0 if it is not known
}
