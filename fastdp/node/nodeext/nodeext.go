// Package nodeext gives weaver the access to a node that only Weave Net compatibility and Docker's
// network driver need. These peculiarities must not become permanent API, so weaver passes its [Options]
// in a hidden field of node.Config; see [Carrier]. Anything that other daemons could use belongs in package
// node instead.
//
// deps_test.go lists the packages that may import this package.
package nodeext

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/mesh/peer"
)

// Options extend node.Config.
type Options struct {
	// Prefix replaces Config.Dir. It may be empty, or end in the first part of a file name.
	Prefix Prefix
	// Identity distinguishes the peer name of a host whose hardware IDs are not unique.
	Identity string
	// Resume dials the peers of the previous run, even if Config.Peers has changed.
	Resume bool
	// A new LaunchID discards the changes that Node.Connect and Node.Forget made in previous runs.
	LaunchID string
	// Supervised keeps the node running although all peers refuse its password. A service manager would
	// only restart it, and nobody could ask it for the cause in between.
	Supervised bool
	// Lab keeps a missing password out of the list of problems.
	Lab bool
	// Terms are the phrases with which errors and the status refer to settings.
	Terms Terms

	// Prepare is called when the state file is open, before the peer name is chosen or the host is changed.
	// It may return allocator state for a new peer to start from.
	Prepare func(State) (*Import, error)
	// Handover makes node.Reset leave the devices in place. It is called with the state file instead.
	Handover func(State) error
	// Inspect is like Handover for a caller that only reads the state file. The peer port may be in use then, as it
	// is while a service manager keeps the node's sockets.
	Inspect func(State) error
	// DryRun makes node.Join only check that it could start, and return no node. Join calls Prepare, but opens
	// none of its ports and changes nothing. If all checks pass, it calls DryRun with the hostnet.Mode that it would use.
	DryRun func(mode string)
	// Built is called just before Config.Setup.
	Built func(Node)
}

// A Carrier holds Options. node.Config embeds a Carrier under an unexported name. The Carrier's only method is
// unexported too, so this package can reach the Options although package node exports nothing for them.
type Carrier struct{ options *Options }

func (c *Carrier) optionsCarrier() *Carrier { return c }

type carrying interface{ optionsCarrier() *Carrier }

// Extend passes o to node.Join and node.Reset. config is a *node.Config.
func Extend(config carrying, o Options) { config.optionsCarrier().options = &o }

// OptionsOf returns the options of a *node.Config, or nil if [Extend] was not called.
func OptionsOf(config carrying) *Options { return config.optionsCarrier().options }

// RenamedError is the failure of a node that has given up its name because a running peer has that name too.
// A node without files needs the new name in its configuration.
type RenamedError struct {
	Name  peer.Name
	Cause error
}

func (e *RenamedError) Error() string {
	return fmt.Sprintf("another peer has the name of this peer, which is now called %s; start the daemon again", e.Name)
}

func (e *RenamedError) Unwrap() error { return e.Cause }

// Node is the private interface of a node.
type Node struct {
	WeaveNet   WeaveNet
	Endpoints  Endpoints
	Containers Containers
	// JoinNetwork is like node.Node.ExposeNetwork, but makes the host only a resolver and gateway.
	JoinNetwork func(ctx context.Context, network string) ([]netip.Prefix, error)
	// Adopted lists the containers that were found on the bridge without a record.
	Adopted []Adopted
	// Foreign lists the addresses of containers that other programs have connected to the bridge.
	Foreign []netip.Prefix
	// Files is the content of node.Config.Handover, or nil.
	Files *handover.Store
}

// Adopted is a container that was found on the bridge without a record.
type Adopted struct {
	ID, Port  string
	RuntimeID string // the container's ID in its runtime, or "" if that is unknown
}

// WeaveNet serves Weave Net's HTTP API, whose clients manage addresses and names without attaching anything.
type WeaveNet interface {
	// Expose gives the host an address on the overlay, and Hide removes such an address.
	Expose(addr netip.Prefix, masquerade bool) error
	Hide(addr netip.Prefix) error
	// Unrestrict lets the host route for any machine, like a host that Weave Net has exposed.
	Unrestrict() error
	// AddWorkload makes a restricted host forward for a newly allocated address at once, and not only at its next poll.
	AddWorkload(addr netip.Addr)
	// AddName registers a DNS record, and stores it.
	AddName(name, owner string, addr netip.Addr) error
	// Vacate frees an address whose container has exited, without waiting for the grace period.
	Vacate(ctx context.Context, addr netip.Addr) error
	// Claim allocates a specific address. It takes the address from a container that has exited, on any host.
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
	// ReserveInUse reserves the addresses that containers have added by themselves. Call it before allocating.
	ReserveInUse(ctx context.Context)
}

// Endpoint is an interface that Docker moves into a container and configures.
type Endpoint struct {
	ID, Port           string
	Interface          string // the name of the container's end while it is on the host
	MAC                net.HardwareAddr
	Addresses          []netip.Prefix // already allocated
	Network, NetworkID string
	AllowAddresses     []netip.Prefix // as from input.CheckAllowedAddresses
	Router             bool
	AllowFrom, AllowTo *allow.List // set only by InNamespace; they must not be modified
	Exit               bool        // it uses an exit gateway; set only by InNamespace
}

// Endpoints serves Docker's network driver. Docker allocates an address before it creates the endpoint, and
// names the container only afterwards.
type Endpoints interface {
	// Lock excludes other changes to the workload with an ID, which need not exist.
	Lock(ctx context.Context, id string) (unlock func(), err error)
	// OfPort returns the ID of the workload with a port.
	OfPort(port string) (id string, known bool)
	// InUse reports whether a workload has an address and its interface.
	InUse(netip.Addr) bool
	// Awaits reports whether Locate has recorded a path at which there was no namespace yet.
	Awaits(netns string) bool
	// Create stores an endpoint and creates its veth pair. The caller must hold its lock.
	Create(ctx context.Context, e Endpoint) (net.HardwareAddr, error)
	// Remove reverses Create, and leaves the addresses allocated. The caller must hold the lock.
	Remove(ctx context.Context, id string) error
	// Locate records the namespace of an endpoint, and gives that namespace its rules for services.
	Locate(port, netns string) (known bool)
	// Appeared completes Locate for a namespace that did not exist at the time.
	Appeared(namespace.Ref)
	// Describe records the container, namespace and names of an endpoint. It reports false if the ID now
	// belongs to another port.
	Describe(ctx context.Context, id, port, container, netns string, names []string) (bool, error)
	// SetLists gives a workload the lists that are not nil. They must come from allow.Parse, and must not be
	// modified afterwards. Unlike node.Node.Update, it accepts rules that can never match.
	SetLists(ctx context.Context, id string, from, to *allow.List) error
	// InNamespace lists the endpoints in a namespace. It is cheap enough for every DNS query.
	InNamespace(namespace.Identity) []Endpoint
	// NetworkOf returns the named network of the endpoint with an ID, or "" for the default network. It is as cheap.
	NetworkOf(id string) (network string, known bool)
}

// Exited is the health of a container that has stopped while its interface still exists. It has no DNS
// records, and is not a backend.
const Exited = "exited"

// Sharer is a container that is a backend of a service at another container's addresses.
type Sharer struct {
	Container string `json:"container"`
	Service   string `json:"service"` // the full name
	Health    string `json:"health,omitempty"`
}

// Containers tracks Docker's containers, each of which may own several workloads or share the workloads of
// another container.
type Containers interface {
	// Users returns the container that owns a workload, unless its ID is the workload's ID, and the sharers.
	Users(id string) (container string, sharers []Sharer)
	// SetStatus records the health of a container in all workloads that it owns or shares. If service is not
	// empty, it also makes the container's own workloads backends.
	SetStatus(ctx context.Context, container, service, health string) error
	// Share makes a container a backend at the addresses of the workloads in a namespace. It reports whether
	// the namespace has workloads.
	Share(ctx context.Context, netns string, sharer Sharer) (found bool, err error)
}
