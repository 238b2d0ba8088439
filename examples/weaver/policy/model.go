package policy

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// NamespacedName is the name of a pod or a policy.
type NamespacedName struct{ Namespace, Name string }

// String returns "namespace/name".
func (n NamespacedName) String() string { return n.Namespace + "/" + n.Name }

// ProtocolName returns the name that Kubernetes uses for a protocol, or the number. Unlike
// [allow.Protocol.String], it has no name for ICMP, which policies cannot name.
func ProtocolName(p allow.Protocol) string {
	if p == allow.ICMP {
		return "protocol 1"
	}
	return p.String()
}

// Pod is a Kubernetes pod. Policies ignore pods that use the host network and pods that have
// terminated, so such pods have no Addrs.
type Pod struct {
	NamespacedName
	UID    string // distinguishes successive pods with the same name; may be empty
	Labels map[string]string
	Addrs  []netip.Addr
	Ports  []NamedPort
	Since  time.Time    `json:",omitzero"`  // when the pod got its network; the zero time if that is not known
	Node   []netip.Addr `json:",omitempty"` // addresses of its node; empty if they are not known

	// Workload is the pod's controller, such as "Deployment/web", or empty. Policies ignore it.
	Workload string `json:",omitempty"`

	// HostNetwork reports that the pod uses its node's addresses. Ports then includes unnamed ports.
	HostNetwork bool `json:",omitempty"`

	// Terminating reports that the pod is being deleted, so a new pod may have its addresses already.
	Terminating bool `json:",omitempty"`

	// Unknown reports that the API server has not described the pod yet, so its labels are unknown.
	// Every policy that might select the pod isolates it, and only rules that do not depend on pod
	// labels apply to it.
	Unknown bool
}

// NamedPort is a named container port.
type NamedPort struct {
	Name     string
	Protocol allow.Protocol
	Port     uint16
}

// port returns the number that the pod gives a name, 0 if it has no such port.
func (p *Pod) port(name string, protocol allow.Protocol) uint16 {
	if p != nil {
		for _, n := range p.Ports {
			if n.Name == name && n.Protocol == protocol {
				return n.Port
			}
		}
	}
	return 0
}

// Policy selects pods in its own namespace, isolates them in one or both directions, and lists the
// connections that remain allowed.
type Policy struct {
	NamespacedName
	Pods    Selector
	Isolate [2]bool   // by Direction
	Rules   [2][]Rule // by Direction; they have no effect in a direction that the policy does not isolate

	revision uint64 // differs for policies that are not equal
}

// Rule allows connections that match one of its peers and one of its ports. An empty list matches everything.
type Rule struct {
	Peers []Peer
	Ports []Port
}

// Peer matches the other end of a connection: either pods by their labels, or addresses. The zero value matches nothing.
type Peer struct {
	// Namespaces selects the namespaces of the pods. If it is nil, the policy's own namespace is
	// used.
	Namespaces *Selector
	// Pods selects pods in these namespaces. If only Namespaces is set, all of their pods match.
	Pods *Selector

	// Block matches the addresses that are not in Except. It is used only if both selectors are
	// nil.
	Block  netip.Prefix
	Except []netip.Prefix

	only podCondition
}

// Port matches the port of the destination. The zero value matches nothing.
type Port struct {
	// Protocol must match. Zero matches nothing.
	Protocol allow.Protocol
	// Name is the name of a port of the destination pod. If it is set, First and Last are ignored.
	Name string
	// First and Last are the range of ports. If both are 0, all ports of the protocol match.
	First, Last uint16
}

func (p Port) matches(c allow.Connection, destination *Pod) bool {
	switch {
	case p.Protocol == 0 || p.Protocol != c.Protocol:
		return false
	case p.Name != "":
		n := destination.port(p.Name, p.Protocol)
		return n != 0 && n == c.Port
	}
	r := p.fixed()
	return r.First <= c.Port && c.Port <= r.Last
}

// fixed returns the range of a port without a name.
func (p Port) fixed() acl.PortRange {
	if p.First == 0 && p.Last == 0 {
		return p.between(0, lastPort)
	}
	return p.between(p.First, p.Last)
}

// between returns a range of ports of p's protocol.
func (p Port) between(first, last uint16) acl.PortRange {
	return acl.PortRange{Protocol: p.Protocol, First: first, Last: last}
}

// ends returns the address that is judged in a direction, and the address of its peer.
func ends(c allow.Connection, dir acl.Direction) (subject, peer netip.Addr) {
	if dir == acl.Egress {
		return c.Source, c.Destination
	}
	return c.Destination, c.Source
}
