package flowlog

import (
	"net/netip"
	"time"
)

// Record describes one connection. For protocols without connections, such as UDP, it describes the
// packets between two endpoints until the kernel's idle timeout expires.
type Record struct {
	// Protocol is the IP protocol number, such as 6 for TCP.
	Protocol uint8 `json:"protocol"`
	// ICMPType is the type of the query in ICMP and ICMPv6, such as 8 for a ping over IPv4.
	ICMPType uint8 `json:"icmpType,omitempty"`
	// Source opened the connection, and Destination received it after any address translation.
	Source      Endpoint `json:"source"`
	Destination Endpoint `json:"destination"`
	// Service is the address that Source connected to, if the host translated it to Destination.
	Service Service `json:"service,omitzero"`
	// SourceNAT is the source address that Destination sees, if the host translated it.
	SourceNAT netip.AddrPort `json:"sourceNAT,omitzero"`

	// Start is the time of the first packet. If the kernel lacks CONFIG_NF_CONNTRACK_TIMESTAMP, it
	// is the time of the next scan.
	Start time.Time `json:"start"`
	// End is the time of the latest packet. It is accurate to the interval between two scans.
	End time.Time `json:"end"`
	// Open reports that the connection has not ended, so its counters may still grow.
	Open bool `json:"open,omitempty"`
	// Replied reports that Destination has responded, other than by refusing a TCP connection.
	Replied bool `json:"replied,omitempty"`
	// Sent counts the packets from Source, and Received the packets from Destination.
	Sent     Counters `json:"sent"`
	Received Counters `json:"received"`

	// Denied reports that a network policy or an access rule dropped the connection. The Recorder
	// does not set it.
	Denied bool `json:"denied,omitempty"`
	// DeniedName is set if the record describes DNS queries for a name that an access rule has denied. Such a
	// record has no source port and no byte counts. The Recorder does not set it.
	DeniedName string `json:"deniedName,omitempty"`
	// Egress and Ingress name the policy rules that decided for Source and for Destination. The
	// Recorder does not set them.
	Egress  Rule `json:"egress,omitzero"`
	Ingress Rule `json:"ingress,omitzero"`
}

// Endpoint is one end of a connection.
type Endpoint struct {
	Addr netip.Addr `json:"addr"`
	// Port is 0 for protocols without ports. For an ICMP query, the source's Port is its identifier.
	Port uint16 `json:"port,omitempty"`
	Identity
}

// Identity names the owner of an address. The Recorder leaves it empty.
type Identity struct {
	// Name is the name of the container or pod. It is empty for the address of a host.
	Name string `json:"name,omitempty"`
	// Namespace is the Kubernetes namespace of a pod.
	Namespace string `json:"namespace,omitempty"`
	// Workload is the controller of a pod, such as "Deployment/web".
	Workload string `json:"workload,omitempty"`
	// Compose is the Docker Compose project and service of a container, such as "shop/web".
	Compose string `json:"compose,omitempty"`
	// Host is the name of the host that has the address.
	Host string `json:"host,omitempty"`
	// HostNetwork reports that the pod uses the address of its host.
	HostNetwork bool `json:"hostNetwork,omitempty"`
}

// Service is a virtual address, such as the cluster IP of a Kubernetes Service or a published port.
type Service struct {
	Addr netip.AddrPort `json:"addr"`
	// Name is a name such as "shop/db". The Recorder leaves it empty.
	Name string `json:"name,omitempty"`
}

// Counters count the traffic in one direction. Bytes include the IP header. With segmentation
// offload, the kernel counts up to 64 KiB of a stream as one packet with one set of headers.
type Counters struct {
	Packets uint64 `json:"packets"`
	Bytes   uint64 `json:"bytes"`
}

// Add adds other to c.
func (c *Counters) Add(other Counters) {
	c.Packets += other.Packets
	c.Bytes += other.Bytes
}

// since returns the growth from an earlier reading, which is zero if the counters were reset.
func (c Counters) since(before Counters) Counters {
	if c.Packets < before.Packets || c.Bytes < before.Bytes {
		return Counters{}
	}
	return Counters{c.Packets - before.Packets, c.Bytes - before.Bytes}
}

// Rule identifies a rule of a network policy. The zero value means that no policy applied.
type Rule struct {
	// Policy is the name of the policy, such as "shop/db". A cluster-wide policy has its tier in
	// place of a namespace, as in "Admin/dns".
	Policy string `json:"policy"`
	// Number is the position of the rule that allowed or denied the connection, starting at 1. It is
	// 0 if the policy isolates the endpoint and no rule allowed the connection.
	Number int `json:"number,omitempty"`
	// Name and Action, "Accept" or "Deny", are set for the rules of cluster-wide policies. Name is optional.
	Name   string `json:"name,omitempty"`
	Action string `json:"action,omitempty"`
}

// Update reports the state of a connection, and the growth of its counters since its previous
// Update. The last Update of a connection has Open set to false. A short connection has only one
// Update.
type Update struct {
	Record
	// ID is the same in all updates of a connection, and is unique within a Recorder. It is never 0.
	ID uint64
	// First reports that this is the first Update of the connection.
	First bool
	// SentDelta and ReceivedDelta are the growth of the counters. They exclude traffic from before
	// the Recorder started.
	SentDelta, ReceivedDelta Counters
}
