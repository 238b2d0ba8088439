package gate

import (
	"net"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// A Kind names a source of lists. A Keeper has at most one source of each kind.
type Kind uint8

// The kinds of sources.
const (
	AccessRules Kind = iota
	Policies
	kinds
)

// The groupings of peers for [AccessRules].
const (
	ByName   acl.Grouping = iota // the names of workloads and services
	ByAnswer                     // the outside names that the resolver has resolved for one subject
)

// SourceConfig configures a [Source].
type SourceConfig struct {
	Kind Kind
	// Table is the name of the source's two tables, and LogGroup is the NFLOG group for denied packets. For access
	// rules, both are derived from the Keeper's Config instead.
	Table    string
	LogGroup uint16
	// Ports are the ports that a previous run has restricted, as far as they are known.
	Ports map[string]PortChange

	// Lock guards the Source, and the state that Rules reads. [Keeper.Set] takes it too.
	Lock sync.Locker
	// Rules returns all lists, as a Change with Reset and without Ports. It is called with Lock held.
	Rules func() Change
	// Judge decides about each open connection after the rules were missing. It is called without Lock.
	Judge func(Flow) Fate
	// Restored, if not nil, is called after such a review, with the number of connections that it has ended.
	Restored func(ended int)
}

// A Change is an update of the rules. If Reset is set, the Source uses only Ports, and calls SourceConfig.Rules for the rest.
type Change struct {
	acl.Update
	// Ports replaces the restrictions of some ports. A port must have a subject for each of its addresses in
	// each restricted direction, or that address is cut off.
	Ports map[string]PortChange

	// The remaining fields apply only to access rules.

	RemovedAnswers, AddedAnswers []Answer
	// Resolvers are the host's addresses at which every workload may reach port 53.
	RemovedResolvers, AddedResolvers []netip.Addr
	// Range6 contains the workloads' IPv6 addresses, and may be zero. It can change only with a reset.
	Range6 netip.Prefix
}

// Empty reports whether the Change changes nothing.
func (c *Change) Empty() bool {
	return c.Update.Empty() && len(c.Ports)+len(c.RemovedAnswers)+len(c.AddedAnswers)+len(c.RemovedResolvers)+len(c.AddedResolvers) == 0
}

// An Answer puts a peer into a class of the grouping [ByAnswer], for one subject.
type Answer struct {
	Subject, Peer netip.Addr
	Class         uint32
}

// A PortChange is the new restriction of a port.
type PortChange struct {
	Restriction
	// MAC is the address that the workload had when it was attached. It is used only if the port's record has no
	// address yet. The default is the address that the workload has now.
	MAC net.HardwareAddr
}

// A Flow is an open connection.
type Flow struct {
	allow.Connection
	Replied bool
}

// A Fate is what a review does with a [Flow].
type Fate uint8

// The fates.
const (
	Keep   Fate = iota
	End         // the connection carries nothing until the rules allow a packet from its client
	Resume      // conntrack may have missed packets of the connection, and must not take the next packets for invalid
)
