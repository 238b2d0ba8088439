package workload

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// A Request is a node.Request with valid and canonical values. A zero field of Identity or Device
// asks for no change.
type Request struct {
	ID string
	Identity
	Device

	Keep     bool
	Movable  bool
	Incoming bool
	Force    bool
	Resume   bool

	StoredLists bool

	DefaultDHCP bool
	NoDHCP      bool
	NoOwner     bool
	NoRouter    bool

	// These fields affect only the request, and are not recorded.
	IDOrigin         IDOrigin
	Subnet           netip.Prefix
	NoAddress        bool
	Resolver         bool
	NoMulticastRoute bool
	IngressQdisc     bool
}

// An IDOrigin says where the ID of a Request comes from.
type IDOrigin int

// The origins of an ID.
const (
	IDRequested IDOrigin = iota // the caller has named the workload
	IDNamespace                 // the namespace's name, or the ID of its attachment
	IDRandom                    // made up for this request, so no other host has it
)

// Attach creates or resumes a workload, or adds the request's settings to it. It does not allocate anything:
// the next record lacks the new addresses, the gateways and the MAC address of a new device.
//
// The caller has resolved the names in Request: Network and NetworkID denote a network that exists,
// Names and Service are in their full form, and Port and Namespace are set.
type Attach struct {
	Request

	// Found says that the device exists already.
	Found bool
	// Reusable lists those recorded addresses that a new device may use again.
	Reusable []netip.Prefix
	// Ignored lists those recorded names that are outside the domain.
	Ignored []string

	// Source is not nil if the request means a workload that another host has.
	Source *Source
	// Arrives says that an incoming workload moves to this host with the request.
	Arrives bool

	Terms nodeext.Terms
}
