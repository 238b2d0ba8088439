// Package backup describes what operators have declared in a cluster: networks, routes, manual DNS
// names and kept workloads. Package [github.com/overweave/overweave/fastdp/node] exports and
// applies such a description:
//
//	saved, err := n.Export(ctx)
//	data, err := json.Marshal(saved)
//
//	// Later, on each host of the same cluster or of a new cluster:
//	results, err := n.Apply(ctx, saved, backup.Options{})
//
// The types are plain data, and their JSON encoding is stable. They hold no passwords or keys.
package backup

import (
	"cmp"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/mesh/peer"
)

// Version is the version of the format that this package describes.
const Version = 1

// A Cluster is the backup of all hosts.
type Cluster struct {
	Version int `json:"version"`

	// Range, Range6 and Domain are the settings on which the addresses and names depend. Apply
	// compares them with the node's settings, unless they are zero. It never changes a setting.
	Range  netip.Prefix `json:"range,omitzero"`
	Range6 netip.Prefix `json:"range6,omitzero"`
	Domain string       `json:"domain,omitempty"`

	Networks []Network `json:"networks,omitempty"`
	Hosts    []Host    `json:"hosts,omitempty"`
}

// A Network is a named network. The other types refer to it by its name, and use an empty name for
// the default network.
type Network struct {
	Name    string       `json:"name"`
	Subnet  netip.Prefix `json:"subnet"`
	Subnet6 netip.Prefix `json:"subnet6,omitzero"`
}

// A Host is one host's part of a backup. It needs a nickname or a peer name.
type Host struct {
	Nickname string    `json:"nickname,omitempty"`
	Peer     peer.Name `json:"peer,omitzero"`

	// Missed, if not empty, says why the part is incomplete. If the host did not answer, the part has
	// only the movable workloads and the subnet routes that other hosts know. See also [LeafAway].
	Missed string `json:"missed,omitempty"`

	// Unrestricted says that the host routes for other machines; see node.Node.Unrestrict.
	Unrestricted bool `json:"unrestricted,omitempty"`
	// Restricted says that it does not, whatever its settings are; see node.Node.Restrict.
	Restricted bool `json:"restricted,omitempty"`
	// RestrictOutbound and RestrictInbound are the directions that stay closed after a gateway's routes have ended.
	// RestrictInbound implies RestrictOutbound.
	RestrictOutbound bool `json:"restrictOutbound,omitempty"`
	RestrictInbound  bool `json:"restrictInbound,omitempty"`

	Exposed   []Exposure `json:"exposed,omitempty"`
	Routes    []Route    `json:"routes,omitempty"`
	Names     []Name     `json:"names,omitempty"`
	Workloads []Workload `json:"workloads,omitempty"`
}

// LeafAway is the value of Host.Missed for a leaf that is asleep or offline. That is ordinary for a leaf,
// and some leaf may always be away, so store the backup all the same. Keep an earlier backup too, because
// only that backup has the leaf's own declarations.
const LeafAway = "it is a leaf that is away"

// String returns the nickname and the peer name, as far as they are known.
func (h Host) String() string {
	if h.Nickname != "" && h.Peer != 0 {
		return h.Peer.String() + "(" + h.Nickname + ")"
	}
	return cmp.Or(h.Nickname, h.Peer.String())
}

// An Exposure is an address of the host itself. In a named network it is the host's IPv4 address,
// and the host allocates its IPv6 address anew. The address for node.Settings.Expose is not an
// Exposure, because that setting brings it back.
type Exposure struct {
	Address      netip.Prefix `json:"address"`
	Network      string       `json:"network,omitempty"`
	NoMasquerade bool         `json:"noMasquerade,omitempty"` // only in the default network
	// OpenPorts says that the host is exposed in the named network, as by node.Node.ExposeNetwork. Otherwise it is
	// only a resolver and gateway there.
	OpenPorts bool `json:"openPorts,omitempty"`
}

// A Route is a subnet for which the host is a gateway. See node.Route for the fields.
type Route struct {
	Prefix       netip.Prefix `json:"prefix"`
	Network      string       `json:"network,omitempty"`
	NoMasquerade bool         `json:"noMasquerade,omitempty"`
	Inbound      bool         `json:"inbound,omitempty"`

	// Closed lists the subnets that an exit route refuses, because other networks have or had
	// routes to them.
	Closed []netip.Prefix `json:"closed,omitempty"`
}

// A Name is a DNS record that was added by hand, and that belongs to no workload.
type Name struct {
	Name    string     `json:"name"` // with the domain
	Address netip.Addr `json:"address"`

	// Owner is the record's owner in the DNS table. It is empty for an outside address. A record
	// with the owner "weave:expose" names the host, and follows the host's address.
	Owner string `json:"owner,omitempty"`
}

// A Workload is a kept or movable workload. See node.Request for the fields.
type Workload struct {
	ID        string         `json:"id"`
	TAP       bool           `json:"tap,omitempty"`
	Movable   bool           `json:"movable,omitempty"`
	Network   string         `json:"network,omitempty"`
	Addresses []netip.Prefix `json:"addresses"`
	MAC       string         `json:"mac,omitempty"`
	Names     []string       `json:"names,omitempty"`
	Service   string         `json:"service,omitempty"`

	// Gateway is the shared IPv4 address at which every host serves the workload as its gateway
	// and resolver, or zero.
	Gateway netip.Addr `json:"gateway,omitzero"`

	DefaultRoute  bool              `json:"defaultRoute,omitempty"`
	FallbackRoute bool              `json:"fallbackRoute,omitempty"`
	Routes        string            `json:"routes,omitempty"` // a node.RouteMode
	Hairpin       bool              `json:"hairpin,omitempty"`
	Router        bool              `json:"router,omitempty"`
	Labels        map[string]string `json:"labels,omitempty"`

	// AllowAddresses are the further addresses and subnets from which the workload may send.
	AllowAddresses []netip.Prefix `json:"allowAddresses,omitempty"`

	// These fields describe the workload's last device. A request that resumes a guest gets
	// the options that it omits from here.
	Interface string `json:"interface,omitempty"`
	DHCP      bool   `json:"dhcp,omitempty"`
	Owner     int    `json:"owner,omitempty"`
	Queues    int    `json:"queues,omitempty"`

	// A nil list allows all connections, and an empty list denies all connections.
	AllowFrom *allow.List `json:"allowFrom"`
	AllowTo   *allow.List `json:"allowTo"`
}
