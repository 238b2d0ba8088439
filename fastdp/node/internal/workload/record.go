package workload

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// A Record describes one interface on the overlay. node.Workload documents most of the fields.
// The slices, the lists and the map are never modified in place, so a copy is independent.
type Record struct {
	ID    string
	Phase Phase

	Identity
	Device
	Lifetime

	// Container is the owner of the DNS records, if that is not ID.
	Container string
	// Sharers are the further containers that are backends at the workload's addresses.
	Sharers []nodeext.Sharer
	// Surplus lists addresses that are allocated to the workload but are not on its interface, while
	// the hooks decide about them. If the process is killed meanwhile, the next run frees them.
	Surplus []netip.Prefix
	// Adopted says that the container was found on the bridge without a record.
	Adopted bool
	// CutOff says that the workload's named network is missing. The port is then closed, and the
	// names and backends are withdrawn.
	CutOff bool
}

// An Identity is the part of a record that moves with the workload. The state file and the cluster's
// records both encode this struct, so a new field is stored and moved without further code.
type Identity struct {
	TAP       bool           `json:"tap,omitempty"`
	MAC       string         `json:"mac,omitempty"`
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	Network   string         `json:"network,omitempty"`
	NetworkID string         `json:"networkID,omitempty"`

	// SharedGateway is the address at which any host serves the workload as gateway and resolver.
	SharedGateway netip.Prefix `json:"gateway,omitzero"`
	DefaultRoute  bool         `json:"defaultRoute,omitempty"`
	FallbackRoute bool         `json:"fallbackRoute,omitempty"` // the default routes have a high metric
	Routes        string       `json:"routes,omitempty"`        // empty for the node's default
	Hairpin       bool         `json:"hairpin,omitempty"`
	Router        bool         `json:"router,omitempty"`

	AllowAddresses []netip.Prefix `json:"allowAddresses,omitempty"` // sorted

	// Exposed is only for the host's own membership in a named network. It says that a user has opened the
	// host's ports to that network. Release 0.9 did not record why a host had joined, so its records lack it.
	Exposed bool `json:"exposed,omitempty"`

	Names   []string          `json:"names,omitempty"`
	Service string            `json:"service,omitempty"`
	Health  string            `json:"health,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`

	// The state file and the cluster's records each have their own form of the lists.
	AllowFrom *allow.List `json:"-"`
	AllowTo   *allow.List `json:"-"`
}

// The values of Identity.Routes. node.RouteMode documents them.
const (
	NoRoutes     = "none"
	SubnetRoutes = "subnets"
	ExitRoutes   = "exit"
)

// A Device is the part of a record that is valid only on this host. The state file encodes it.
type Device struct {
	Port      string `json:"port"`
	Interface string `json:"interface"`
	MTU       int    `json:"mtu,omitempty"`

	Gateway  netip.Addr `json:"-"` // its key would be ambiguous with Identity.SharedGateway
	Gateway6 netip.Addr `json:"gateway6,omitzero"`

	NetNS string `json:"netns"`
	// Namespace identifies the namespace that NetNS led to. Compare only this field, because paths
	// are reused. It is zero for a TAP device, and until the namespace has been found.
	Namespace namespace.Identity `json:"netnsIdentity,omitzero"`
	// Entry is a path by which this process reaches the namespace if NetNS does not lead there.
	Entry string `json:"-"`

	// Guarded says that the device was created with the address guard and the RA guard as defaults. Any other device,
	// for example from Weave Net, keeps its guards, because its workload may depend on other addresses.
	Guarded bool `json:"guarded,omitempty"`

	GuestOptions
	Owner int `json:"tapOwner,omitempty"`
	// Existing says that another program has created the TAP device, and will delete it.
	Existing bool `json:"-"`
}

// GuestOptions are those options of a TAP device that its guest depends on. They are the defaults for the
// guest's next device, on any host.
type GuestOptions struct {
	DHCP   bool `json:"dhcp,omitempty"`
	Queues int  `json:"tapQueues,omitempty"`
	// Undecided says that no request is known to have chosen the options.
	Undecided bool `json:"tapUndecided,omitempty"`
}

// A Lifetime says how long a record outlasts its device. It is zero unless the workload is kept.
type Lifetime struct {
	Keep bool `json:"keep"`
	// Born is as in the cluster's record of a movable workload, and zero for any other workload.
	Born int64 `json:"born,omitempty"`
	// Base is the encoded identity of a movable workload when it last agreed with the cluster's
	// record. If the two differ, Base shows which of them has changed.
	Base string `json:"base,omitempty"`
	// Replaces is the Born of the copy that a forced move supersedes, until the cluster's record
	// shows that move.
	Replaces int64 `json:"replaces,omitempty"`
	// RulesLost says that the record has no access rules, although the workload's port was found with
	// some. Unlike the port, this flag outlasts a reboot.
	RulesLost bool `json:"rulesLost,omitempty"`
}

// Movable reports whether the workload's identity belongs to the cluster.
func (l Lifetime) Movable() bool { return l.Born != 0 }

// Kind returns the type of the workload.
func (r Record) Kind() Kind {
	switch {
	case r.IsHost():
		return Host
	case r.TAP:
		return Guest
	}
	return Container
}

// IsHost reports whether the record is the host's own membership in a named network.
func (r Record) IsHost() bool { return strings.HasPrefix(r.ID, overlayip.HostNetworkPrefix) }

// IsSandbox reports whether a runtime's plugin has made the record. A plugin lists the container's
// name before its aliases, and that name must stay first, because reverse lookups show it.
func (r Record) IsSandbox() bool { return overlayip.ParseOwner(r.ID).Kind == overlayip.Sandbox }

// IsPlaceholder reports whether the record stands for a request that has not completed, or never will.
func (r Record) IsPlaceholder() bool {
	if r.Phase == Pending {
		return true
	}
	return r.Phase == Unplugged && !r.Keep && len(r.Addresses) == 0
}

// HasDefaultRoute reports whether a request has asked for default routes.
func (r Record) HasDefaultRoute() bool {
	return r.DefaultRoute || r.Gateway.IsValid() || r.Gateway6.IsValid()
}

// Portable returns the identity as other hosts should see it.
func (r Record) Portable() Identity {
	identity := r.Identity
	identity.DefaultRoute = r.HasDefaultRoute()
	if identity.Health == nodeext.Exited { // it describes only this host's interface
		identity.Health = ""
	}
	return identity
}

// Path returns the path by which this process last reached the namespace.
func (d Device) Path() string { return cmp.Or(d.Entry, d.NetNS) }

// Ref returns a reference to the namespace.
func (d Device) Ref() namespace.Ref { return namespace.Ref{Path: d.Path(), Identity: d.Namespace} }

// Restricted reports whether the workload has access rules.
func (i Identity) Restricted() bool { return i.AllowFrom != nil || i.AllowTo != nil }

// NetworkSubnet returns the IPv4 subnet of the workload's named network, or zero.
func (i Identity) NetworkSubnet() netip.Prefix {
	v4, _ := overlayip.Split(i.Addresses)
	if i.Network == "" || len(v4) == 0 {
		return netip.Prefix{}
	}
	return v4[0].Masked()
}

// Equal reports whether two identities are the same. An empty slice or map equals nil.
func (i Identity) Equal(other Identity) bool {
	ours, _ := json.Marshal(i) // plain values
	theirs, _ := json.Marshal(other)
	return slices.Equal(ours, theirs) && i.SameLists(other)
}

// SameLists reports whether two identities have the same access rules.
func (i Identity) SameLists(other Identity) bool {
	return sameList(i.AllowFrom, other.AllowFrom) && sameList(i.AllowTo, other.AllowTo)
}

func sameList(a, b *allow.List) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Refuse == b.Refuse && slices.Equal(a.Rules, b.Rules)
}

// Without returns the addresses in list that are not in other.
func Without(list, other []netip.Prefix) (rest []netip.Prefix) {
	for _, addr := range list {
		if !slices.Contains(other, addr) {
			rest = append(rest, addr)
		}
	}
	return rest
}
