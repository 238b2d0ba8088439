package overlayip

import (
	"net/netip"
	"strings"

	"github.com/overweave/overweave/ipam"
)

// reserved is the prefix of IDs that do not belong to attachments.
const reserved = "weave:"

// HostID is the ID that owns the host's own addresses on the overlay.
const HostID = reserved + "expose"

// HostNetworkPrefix and the ID of a named network form the ID of the host's own attachment to that network.
const HostNetworkPrefix = HostID + ":"

// IsHostInterface reports whether an ID belongs to the host's own attachment to a named network.
func IsHostInterface(id string) bool { return strings.HasPrefix(id, HostNetworkPrefix) }

// CNIPrefix starts the IDs of the attachments that the CNI plugin makes.
const CNIPrefix = "cni:"

// Kind says what sort of thing owns an address.
type Kind uint8

// The kinds of owners.
const (
	Container      Kind = iota // a container or network namespace that was attached under its own ID
	Sandbox                    // an interface that a container runtime added through the CNI or Podman plugin
	DockerEndpoint             // an endpoint of a Docker network, which is identified by its address
	Host                       // this host
	External                   // a client or a container that the daemon does not manage
)

// Owner is the owner of addresses and DNS records.
type Owner struct {
	Kind Kind
	// ID is the string under which the allocator and the DNS table store the owner.
	ID string
	// Container is the container's ID in its runtime for a Sandbox, and equal to ID otherwise.
	Container string
	// Addr is the owner's address if the owner is identified by its address.
	Addr netip.Addr
}

// ParseOwner classifies an ID. It treats every ID that is an address as a DockerEndpoint, although
// external clients of Weave Net's API own their addresses in the same way.
func ParseOwner(id string) Owner {
	o := Owner{ID: id, Container: id}
	fromPlugin := strings.HasPrefix(id, CNIPrefix) || strings.HasPrefix(id, "podman:")
	if parts := strings.Split(id, "/"); fromPlugin && len(parts) == 3 { // PLUGIN:NETWORK/CONTAINER/INTERFACE
		o.Container = parts[1]
	}
	o.Addr, _ = netip.ParseAddr(id) // most IDs are not addresses
	switch {
	case id == HostID:
		o.Kind = Host
	case strings.HasPrefix(id, reserved), id == ipam.Anonymous:
		o.Kind = External
	case o.Addr.IsValid():
		o.Kind = DockerEndpoint
	case o.Container != id:
		o.Kind = Sandbox
	}
	return o
}
