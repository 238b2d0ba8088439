package api

import "fmt"

// Conflict describes something that has two owners although it must have only one.
type Conflict struct {
	// Kind is ConflictAddress, ConflictRing, ConflictPeerName or ConflictTakeover.
	Kind string
	// Subject is the address, address range or peer name that both owners claim.
	Subject string
	// Owners describes the two owners, for example "web on host1".
	Owners [2]string
	// Remedy tells the operator how to resolve the conflict.
	Remedy string
}

// The kinds of a [Conflict].
const (
	ConflictAddress  = "address"
	ConflictRing     = "ring"
	ConflictPeerName = "peer name"
	// ConflictTakeover means that the second owner has claimed the first owner's address with ARP or IPv6
	// neighbour discovery.
	ConflictTakeover = "takeover"
)

// String describes the conflict in one line.
func (c Conflict) String() string {
	return fmt.Sprintf("%s conflict: %s is claimed by both %s and %s; %s", c.Kind, c.Subject, c.Owners[0], c.Owners[1], c.Remedy)
}
