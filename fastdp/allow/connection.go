package allow

import (
	"fmt"
	"net/netip"
)

// Protocol is an IP protocol number.
type Protocol uint8

// The protocols that a [Rule] can name. In a Rule, ICMP includes ICMPv6.
const (
	ICMP Protocol = 1
	TCP  Protocol = 6
	UDP  Protocol = 17
	SCTP Protocol = 132
)

// String returns a name such as "TCP", or the number.
func (p Protocol) String() string {
	switch p {
	case 0:
		return "any protocol"
	case ICMP:
		return "ICMP"
	case TCP:
		return "TCP"
	case UDP:
		return "UDP"
	case SCTP:
		return "SCTP"
	}
	return fmt.Sprintf("protocol %d", uint8(p))
}

// Connection describes a connection by its first packet, after service addresses have been translated.
type Connection struct {
	Source, Destination netip.Addr
	Protocol            Protocol
	Port                uint16 // destination port; 0 for protocols without ports
}

// String returns for instance "10.32.0.1 to 10.32.0.2, TCP port 80".
func (c Connection) String() string {
	s := fmt.Sprintf("%s to %s, %s", c.Source, c.Destination, c.Protocol)
	if c.Port != 0 {
		s += fmt.Sprintf(" port %d", c.Port)
	}
	return s
}

// A Decision is the verdict of one host's access lists on a new connection. A connection passes if
// neither the client's host nor the server's host denies it. The zero value means that no list
// applies.
type Decision struct {
	Denied bool `json:"denied,omitempty"`
	// Refused reports that a denied connection fails at once, because the client's list has [List.Refuse].
	Refused bool `json:"refused,omitempty"`
	// Workload is the ID of the workload whose list denies the connection, and Inbound says whether that workload
	// is the server. Both are zero if the connection is allowed.
	Workload string `json:"workload,omitempty"`
	Inbound  bool   `json:"inbound,omitempty"`
	// Reason names the list that denies the connection, or the rules that allow it. Its wording may change.
	Reason string `json:"reason,omitempty"`
}

// A Denial describes a packet that would have opened a connection, and that a list has denied. If Name
// is set, it describes a DNS query instead.
type Denial struct {
	Connection
	SourcePort uint16
	Length     int // of the IP packet in bytes
	Decision
	// Name is the outside name that the resolver has refused to look up, in lower case and without the trailing
	// dot. Connection then leads to port 53 of the resolver, and SourcePort and Length are zero.
	//
	// The workload chooses the name. Every byte other than a letter, a digit, "-" or "_" is therefore written as
	// a backslash and three decimal digits, as in a zone file. The result has at most 1,003 characters.
	Name string
}
