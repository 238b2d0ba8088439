// Package allow describes which connections a workload may open or accept. Package
// [github.com/overweave/overweave/fastdp/node] enforces these lists; see the fields AllowFrom and
// AllowTo of its Request.
//
//	from, err := allow.Parse("web:5432")
//	w, err := n.Attach(ctx, node.Request{NetNS: "db", Network: "shop", AllowFrom: from, AllowTo: &allow.List{}})
//
// A nil *List allows all connections in its direction. Any other List allows only the connections
// that match one of its rules, so an empty List denies everything. Replies, address resolution and
// queries to the node's resolver need no rule.
//
// The [reference] has the exact behaviour and the limits.
//
// [reference]: https://github.com/overweave/overweave/blob/main/docs/reference/access-rules.md
package allow

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// maxRules limits a List, so that one workload cannot make the host's rules slow to change.
const maxRules = 256

// Internet is the [Rule.Name] for the public internet. It matches all addresses except for private and special-purpose
// ranges, the LAN of the workload's host, the cluster's hosts, the overlay and its routes. For outbound connections, it
// also lets the workload resolve all outside names, but a name that resolves to an excluded address stays unreachable.
const Internet = "@internet"

// Host is the [Rule.Name] for the host on which the workload runs now, at any of that host's addresses. It matches the
// connections that the host itself opens or accepts, and not the connections that it forwards.
const Host = "@host"

// A List holds the rules for one direction of a workload. Its text form is described at [Parse].
type List struct {
	Rules []Rule
	// Refuse makes a denied connection fail at once, with a TCP reset or an ICMP error. By default, its packets are
	// dropped and the client times out. Refuse is valid only for outbound connections.
	Refuse bool
}

// A Rule allows connections with a peer. Exactly one of Name and Prefix must be set.
type Rule struct {
	// Name is the name of a workload or a service in the same network, such as "db", with or without the
	// network and the domain. Any other name with a dot is an outside name, such as "api.example.com", which is
	// valid only for outbound connections. "*.example.com" stands for all names below example.com, and "*" for all
	// outside names. A trailing dot marks an outside name that would otherwise look like a workload's name.
	// Name may also be [Internet] or [Host].
	Name string
	// Prefix is a range of addresses, inside or outside the overlay.
	Prefix netip.Prefix
	// Protocol restricts the rule to TCP, UDP, SCTP or ICMP. If it is zero, a rule with ports applies to TCP, UDP
	// and SCTP, and a rule without ports to all IP protocols.
	Protocol Protocol
	// Port is the server's port, or zero for all ports. If LastPort is not zero, Port to LastPort is an
	// inclusive range.
	Port, LastPort uint16
}

// String returns the list in the form that [Parse] accepts.
func (l *List) String() string {
	if l == nil {
		return anyPeer
	}
	var texts []string
	for _, r := range l.Rules {
		texts = append(texts, r.String())
	}
	if len(texts) == 0 {
		texts = append(texts, noPeer)
	}
	if l.Refuse {
		texts = append(texts, refuseOption)
	}
	return strings.Join(texts, ",")
}

// MarshalText implements [encoding.TextMarshaler]. It fails if the list has more than 256 rules or
// a rule is invalid. The error names the first invalid rule.
func (l List) MarshalText() ([]byte, error) {
	if len(l.Rules) > maxRules {
		return nil, errTooMany
	}
	for i, r := range l.Rules {
		if err := r.check(); err != nil {
			return nil, fmt.Errorf("invalid rule %d, %q: %w", i+1, r, err)
		}
	}
	return []byte(l.String()), nil
}

// UnmarshalText implements [encoding.TextUnmarshaler]. It refuses "any", for which [Parse] returns nil.
func (l *List) UnmarshalText(text []byte) error {
	parsed, err := Parse(string(text))
	switch {
	case err != nil:
		return err
	case parsed == nil:
		return errors.New(`invalid list "any": omit the list to leave a direction open`)
	}
	*l = *parsed
	return nil
}

// IsInternet reports whether the peer of the rule is [Internet], in any letter case.
func (r Rule) IsInternet() bool { return strings.EqualFold(r.Name, Internet) }

// IsHost reports whether the peer of the rule is [Host], in any letter case.
func (r Rule) IsHost() bool { return strings.EqualFold(r.Name, Host) }

// String returns the rule in the form that [Parse] accepts.
func (r Rule) String() string {
	text := r.Name
	if r.Prefix.IsValid() {
		peer := r.Prefix.String()
		if r.Prefix.IsSingleIP() {
			peer = r.Prefix.Addr().String()
		}
		if r.Prefix.Addr().Is6() && r.Port != 0 {
			peer = "[" + peer + "]"
		}
		text += peer
	}
	if r.Port != 0 || r.LastPort != 0 {
		text += ":" + strconv.Itoa(int(r.Port))
	}
	if r.LastPort != 0 && r.LastPort != r.Port {
		text += "-" + strconv.Itoa(int(r.LastPort))
	}
	if r.Protocol != 0 {
		text += "/" + strings.ToLower(r.Protocol.String())
	}
	return text
}

var errTooMany = fmt.Errorf("too many rules: a list may have %d", maxRules)

func (r Rule) check() error {
	switch {
	case r.Prefix.IsValid() == (r.Name != ""):
		return errors.New("a rule needs either a name or a prefix")
	case r.Prefix.Addr().Is4In6():
		return errors.New("write an IPv4 address without the prefix ::ffff")
	case r.Prefix != r.Prefix.Masked():
		return fmt.Errorf("the prefix has host bits; write %s for the subnet, or %s for the address", r.Prefix.Masked(), r.Prefix.Addr())
	case r.Protocol != 0 && protocols[strings.ToLower(r.Protocol.String())] != r.Protocol:
		return errUnknownProtocol
	case r.Protocol == ICMP && r.Port != 0:
		return errors.New("ICMP has no ports")
	case r.LastPort != 0 && (r.Port == 0 || r.Port > r.LastPort):
		return errors.New("a range of ports starts at 1 or higher, and with its lower end")
	case r.Name != "" && !r.IsInternet() && !r.IsHost():
		return checkName(r.Name)
	}
	return nil
}

func checkName(name string) error {
	const maxName, maxLabel = 253, 63
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	last := labels[len(labels)-1]
	switch {
	case len(strings.TrimSuffix(name, ".")) > maxName:
		return fmt.Errorf("a name may have %d characters", maxName)
	case strings.EqualFold(name, anyPeer), strings.EqualFold(name, noPeer):
		return fmt.Errorf("%q is a keyword; add the domain to refer to a workload with that name", name)
	case strings.EqualFold(name, refuseOption):
		return errors.New(`"@refuse" is an option of the whole list, and has no port or protocol`)
	case strings.HasPrefix(name, "@"):
		return fmt.Errorf("unknown keyword (valid: %s, %s, %s)", Host, Internet, refuseOption)
	case strings.Trim(name, "0123456789-") == "": // a further port for the previous rule
		return errNoPeer
	case len(labels) > 3 && isNumber(labels[0]) && (last == "*" || isNumber(last) && strings.Contains(name, "-")):
		return errors.New(`write a range of addresses as a prefix, such as "192.0.2.0/24"`)
	case isNumber(last) && strings.Trim(name, "0123456789.") == "":
		return errors.New("invalid IP address")
	case isNumber(last):
		return errors.New("a name cannot end with a number; a port follows a colon")
	}
	for i, label := range labels {
		switch bad := strings.IndexFunc(label, isInvalidInName); {
		case label == "*" && i == 0:
		case strings.Contains(label, "*"):
			return errors.New(`a wildcard must be the whole first label, as in "*.example.com"`)
		case bad >= 0:
			return fmt.Errorf("invalid character %q in the name", []rune(label[bad:])[0])
		case label == "" || len(label) > maxLabel:
			return fmt.Errorf("each label of a name needs 1 to %d characters", maxLabel)
		}
	}
	return nil
}

func isNumber(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

func isInvalidInName(c rune) bool {
	return !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_')
}
