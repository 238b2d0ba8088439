// Package trace finds out how a packet travels from one container to another, or why it does not
// arrive.
//
// Any daemon in the cluster can run a trace with [Agent.Trace]. It locates both containers and
// follows the path from host to host. Each host on the path explains its forwarding decision and
// captures packets on its devices. The first host then sends a probe from the source container's
// network namespace, so that the probe takes the same path as real traffic. With [Request].Live, no
// probe is sent and the next real packet is observed instead.
package trace

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Request describes the packet to trace.
type Request struct {
	// From and To identify containers by ID, DNS name, pod or overlay address, or by a network
	// namespace of this host. To may be an address that no host claims.
	From string `json:"from"`
	To   string `json:"to"`
	Protocol
	// Size is the length of an ICMP probe in bytes. The probe is sent with fragmentation disabled.
	// Zero selects a small probe.
	Size int `json:"size,omitempty"`
	// IPv6 selects the IPv6 addresses of containers that are given by name. The default is IPv4, unless
	// one end has only an IPv6 address.
	IPv6 bool `json:"ipv6,omitempty"`
	// Live observes the next real packet between the containers instead of sending a probe. Wait
	// limits how long to wait for that packet.
	Live bool          `json:"live,omitempty"`
	Wait time.Duration `json:"wait,omitempty"` // zero means 30 s
}

// Protocol is an IP protocol number with a destination port.
type Protocol struct {
	Number uint8  `json:"protocol"`
	Port   uint16 `json:"port,omitempty"` // zero for ICMP
}

// ErrProtocol is wrapped by the errors of [ParseProtocol].
var ErrProtocol = errors.New("want icmp, tcp/PORT or udp/PORT")

var protocolNames = map[string]uint8{"icmp": capture.ICMP, "tcp": capture.TCP, "udp": capture.UDP}

// ParseProtocol parses text such as "icmp", "tcp/80" or "udp:53". A bare port number means TCP, and
// empty text means ICMP.
func ParseProtocol(text string) (p Protocol, err error) {
	name, port, hasPort := strings.Cut(strings.ReplaceAll(strings.ToLower(input.Trim(text)), ":", "/"), "/")
	if _, err := strconv.Atoi(name); err == nil && !hasPort {
		name, port, hasPort = "tcp", name, true
	}
	if name == "" {
		name = "icmp"
	}
	number, known := protocolNames[name]
	if !known || hasPort == (number == capture.ICMP) {
		return p, fmt.Errorf("%q: %w", text, ErrProtocol)
	}
	if hasPort {
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return p, fmt.Errorf("%q: port %q is not between 1 and 65535", text, port)
		}
		p.Port = uint16(n)
	}
	p.Number = number
	return p, nil
}

// String returns the protocol in a form such as "tcp/80".
func (p Protocol) String() string {
	for name, number := range protocolNames {
		switch {
		case number != p.Number:
		case p.Port == 0:
			return name
		default:
			return fmt.Sprintf("%s/%d", name, p.Port)
		}
	}
	return fmt.Sprintf("protocol %d", p.Number)
}

// Endpoint is one end of a connection.
type Endpoint struct {
	Addr netip.Addr  `json:"addr"`
	Name string      `json:"name,omitempty"` // ID of the attachment, or the nickname of a host
	Peer peer.Name   `json:"peer,omitzero"`  // zero if no host knows the address
	Host string      `json:"host,omitempty"` // nickname of the peer
	MAC  overlay.MAC `json:"mac,omitzero"`
	// Addr6 is the IPv6 address of a container that was found by name and has an IPv4 address too.
	Addr6 netip.Addr `json:"addr6,omitzero"`
	// Network is the name of the container's named network, or empty in the default network.
	Network string `json:"network,omitempty"`
}

// String returns the endpoint in a form such as "web (10.32.0.1 on host1)".
func (e Endpoint) String() string {
	if e.Name == "" {
		return e.Addr.String()
	}
	if e.Network != "" {
		return fmt.Sprintf("%s (%s in %s on %s)", e.Name, e.Addr, e.Network, e.Host)
	}
	return fmt.Sprintf("%s (%s on %s)", e.Name, e.Addr, e.Host)
}

// Result is the result of a trace.
type Result struct {
	From Endpoint `json:"from"`
	To   Endpoint `json:"to"`
	// Service is the name and the virtual address of the service that To was chosen from, if any.
	Service string `json:"service,omitempty"`
	// Route is the subnet route that leads to To, if any. The host of To is then the gateway.
	Route netip.Prefix `json:"route,omitzero"`
	Protocol
	// Arrived reports whether the packet reached the destination container.
	Arrived bool `json:"arrived"`
	// OnlyARP reports that the container never sent the packet because its ARP request went
	// unanswered. The times in Hops then refer to the ARP request.
	OnlyARP bool `json:"only_arp,omitempty"`
	// Summary states the outcome in one line, including where and why the packet was dropped.
	Summary string `json:"summary"`
	Hops    []Hop  `json:"hops"`
}

// Hop is a host on the path.
type Hop struct {
	Peer peer.Name `json:"peer"`
	Host string    `json:"host"`
	// Silent is the reason why the host did not report, or empty if it did.
	Silent string  `json:"silent,omitempty"`
	Points []Point `json:"points,omitempty"`
}

// Point is a place on the path where a forwarding decision is made or where packets can be
// captured.
type Point struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name"`           // name of the device, overlay or policy
	Text string `json:"text,omitempty"` // the decision, and the reason for it
	// Fault is the reason why packets do not get past this point.
	Fault string `json:"fault,omitempty"`
	// Hint suggests a cause in case a packet was expected here but did not arrive.
	Hint string `json:"hint,omitempty"`
	// Visible reports whether packets can be captured here. Sent and Answered are the times at
	// which the packet and its reply were seen, in nanoseconds since the packet was first seen
	// anywhere. A negative time means not seen.
	Visible  bool          `json:"visible"`
	Sent     time.Duration `json:"sent"`
	Answered time.Duration `json:"answered"`
}

// Kind is the kind of a [Point].
type Kind string

// Kinds of points.
const (
	Container Kind = "container"
	Policy    Kind = "policy"
	Bridge    Kind = "bridge"
	Overlay   Kind = "overlay"
	Gateway   Kind = "gateway"
)

// never is the time of what was not seen.
const never = time.Duration(-1)
