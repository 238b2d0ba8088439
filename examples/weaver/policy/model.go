package policy

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// NamespacedName is the name of a pod or a policy.
type NamespacedName struct{ Namespace, Name string }

// String returns "namespace/name".
func (n NamespacedName) String() string { return n.Namespace + "/" + n.Name }

// Protocol is an IP protocol number. As a condition, [AnyProtocol] matches all of them.
type Protocol uint8

// Protocols that policies can name.
const (
	AnyProtocol Protocol = 0
	TCP         Protocol = 6
	UDP         Protocol = 17
	SCTP        Protocol = 132
)

// String returns the name that Kubernetes uses, or the number.
func (p Protocol) String() string {
	switch p {
	case AnyProtocol:
		return "any protocol"
	case TCP:
		return "TCP"
	case UDP:
		return "UDP"
	case SCTP:
		return "SCTP"
	}
	return fmt.Sprintf("protocol %d", uint8(p))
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
	Protocol Protocol
	Port     uint16
}

// port returns the number that the pod gives a name, 0 if it has no such port.
func (p *Pod) port(name string, protocol Protocol) uint16 {
	if p != nil {
		for _, n := range p.Ports {
			if n.Name == name && n.Protocol == protocol {
				return n.Port
			}
		}
	}
	return 0
}

// Direction is the direction of a connection as seen by a pod.
type Direction uint8

// Directions.
const (
	Ingress = Direction(acl.Ingress) // to the pod
	Egress  = Direction(acl.Egress)  // from the pod
)

// String returns "ingress" or "egress".
func (d Direction) String() string { return acl.Direction(d).String() }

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
	// Protocol must match. AnyProtocol matches nothing.
	Protocol Protocol
	// Name is the name of a port of the destination pod. If it is set, First and Last are ignored.
	Name string
	// First and Last are the range of ports. If both are 0, all ports of the protocol match.
	First, Last uint16
}

func (p Port) matches(c Connection, destination *Pod) bool {
	switch {
	case p.Protocol == AnyProtocol || p.Protocol != c.Protocol:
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
	return acl.PortRange{Protocol: allow.Protocol(p.Protocol), First: first, Last: last}
}

// Connection describes a connection by its first packet, after service addresses have been
// translated.
type Connection struct {
	Source, Destination netip.Addr
	Protocol            Protocol
	Port                uint16 // destination port; 0 for protocols without ports
}

// ConnectionOf converts a connection that the packet filter has reported.
func ConnectionOf(c allow.Connection) Connection {
	return Connection{Source: c.Source, Destination: c.Destination, Protocol: Protocol(c.Protocol), Port: c.Port}
}

// ends returns the address that is judged in a direction, and the address of its peer.
func (c Connection) ends(dir Direction) (subject, peer netip.Addr) {
	if dir == Egress {
		return c.Source, c.Destination
	}
	return c.Destination, c.Source
}

// String returns for instance "10.32.0.1 to 10.32.0.2, TCP port 80".
func (c Connection) String() string {
	s := fmt.Sprintf("%s to %s, %s", c.Source, c.Destination, c.Protocol)
	if c.Port != 0 {
		s += fmt.Sprintf(" port %d", c.Port)
	}
	return s
}
