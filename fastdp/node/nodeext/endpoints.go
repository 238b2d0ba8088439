package nodeext

import (
	"context"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
)

// Endpoint is an interface that Docker moves into a container and configures.
type Endpoint struct {
	ID, Port           string
	Interface          string // the name of the container's end while it is on the host
	MAC                net.HardwareAddr
	Addresses          []netip.Prefix // already allocated
	Network, NetworkID string
	AllowAddresses     []netip.Prefix // like node.Request.AllowAddresses, but the caller must validate them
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
	Appeared(netns string, id NamespaceID)
	// Describe records the container, namespace and names of an endpoint. It reports false if the ID now
	// belongs to another port.
	Describe(ctx context.Context, id, port, container, netns string, names []string) (bool, error)
	// SetLists gives a workload the lists that are not nil. They must come from allow.Parse, and must not be
	// modified afterwards. Unlike node.Node.Update, it accepts rules that can never match.
	SetLists(ctx context.Context, id string, from, to *allow.List) error
	// InNamespace lists the endpoints in a namespace. It is cheap enough for every DNS query.
	InNamespace(NamespaceID) []Endpoint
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
