package ipsec

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
)

// Kernel gives access to a network namespace's security policy database (SPD) and security
// association database (SAD). [OpenKernel] returns the real implementation, and package ipsectest
// provides a fake. Except for Watch, the methods are never called concurrently and must enforce
// their own timeouts.
type Kernel interface {
	// PutPolicy adds a policy, atomically replacing any policy with the same selector and
	// direction.
	PutPolicy(Policy) error
	// DeletePolicy deletes the policy with the same selector and direction, ignoring all other
	// fields. The error wraps [os.ErrNotExist] if the policy does not exist.
	DeletePolicy(Policy) error
	// AddAssociation adds an association. The error wraps [os.ErrExist] if an association with the
	// same destination and SPI exists.
	AddAssociation(Association) error
	// DeleteAssociation deletes the association with the same destination and SPI. The error wraps
	// [os.ErrNotExist] if the association does not exist.
	DeleteAssociation(Association) error
	// List returns the policies and associations that have the priorities and request IDs of this package.
	List() ([]Policy, []Association, error)
	// Watch calls changed for every change to the databases, including changes made by this
	// package, and returns nil when ctx is done. An error means that changes were missed; Watch can
	// then be called again.
	Watch(ctx context.Context, changed func(Event)) error
}

// native lists the methods that [XFRM] has in addition to [Kernel]. Such a kernel also stores the owner of a Policy.
type native interface {
	// packets returns the packet counter of one association, which is much cheaper than List.
	packets(Association) (uint64, error)
	// errorCounts returns the counters for [snapshot.Encryption.Errors].
	errorCounts() map[string]uint64
	// offloadLoaded reports whether the module with the ESP offload for the IP version of an address is loaded.
	offloadLoaded(netip.Addr) bool
	// hasSentGSO reports whether an outbound association has encrypted a GSO packet, which takes that offload.
	hasSentGSO(Association) bool
}

// Direction is the direction of traffic relative to the local host.
type Direction uint8

// Policy directions.
const (
	In Direction = iota
	Out
)

// String returns "in" or "out".
func (d Direction) String() string {
	if d == In {
		return "in"
	}
	return "out"
}

// Action determines how a policy handles matching packets.
type Action uint8

// Policy actions.
const (
	// Block drops the packets.
	Block Action = iota
	// Clear lets the packets pass unencrypted.
	Clear
	// ESP requires encryption. Inbound packets are dropped if they are unencrypted, and outbound
	// packets are dropped if there is no association.
	ESP
)

// String returns the action in lower case.
func (a Action) String() string {
	if int(a) >= len(priorities) {
		return fmt.Sprintf("action %d", uint8(a))
	}
	return [...]string{"block", "clear", "esp"}[a]
}

// priorities of our policies. The lowest value takes precedence. Unusual values make our policies recognizable.
var priorities = [...]uint32{Block: 783900, Clear: 783200, ESP: 783100}

// Selector selects UDP packets by source prefix, destination prefix and destination port.
type Selector struct {
	Src, Dst netip.Prefix
	Port     uint16
}

// Policy is an entry of the policy database.
type Policy struct {
	Selector
	Direction Direction
	Action    Action
	// ReqID is the request ID of the associations that satisfy an ESP policy. If SPI is non-zero,
	// only the association with that SPI satisfies the policy.
	ReqID, SPI uint32

	owner owner // of an inbound ESP policy in a native kernel
}

// Association is a security association, which holds the key for one direction of a tunnel.
type Association struct {
	Selector        // both prefixes contain a single address
	SPI      uint32 // chosen by the receiver
	ReqID    uint32
	Key      Key // List omits it

	Packets, Bytes uint64 // carried so far; set by List

	dropped uint64 // see [snapshot.Tunnel.Dropped]; set by List
}

// Event is a change of the databases.
type Event struct {
	// Port is the port of the changed policy, or 0 if no policy changed.
	Port uint16
	// SPI identifies the deleted association, or is 0 if no association was deleted.
	SPI uint32
	// All means that a database was flushed.
	All bool
}

// policyID identifies a policy in the kernel.
type policyID struct {
	Selector
	Direction Direction
}

func (p Policy) id() policyID { return policyID{p.Selector, p.Direction} }

// associationID identifies an association in the kernel.
type associationID struct {
	dst netip.Addr
	spi uint32
}

func (a Association) id() associationID { return associationID{a.Dst.Addr(), a.SPI} }

const (
	firstReqID = tunnelguard.FirstReqID
	reqIDs     = tunnelguard.LastReqID - firstReqID + 1
)

func ownReqID(id uint32) bool { return id-firstReqID < reqIDs }
