package allow

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// CheckNew returns an error for the first rule that can never match, such as "udp" in "db:53/tcp,udp". The error has
// the right spelling. A name that no workload has yet is no error.
//
// A stored list may have such rules, so CheckNew skips the rules that previous has too. Either list may be nil.
func (l *List) CheckNew(previous *List) error {
	if l == nil {
		return nil
	}

	for i, r := range l.Rules {
		if previous != nil && slices.Contains(previous.Rules, r) {
			continue
		}
		if err := l.whyUnmatchable(i); err != nil {
			return invalidRule(r.String(), fmt.Errorf("it can never match, because %w", err))
		}
	}
	return nil
}

// whyUnmatchable returns the reason why a rule can never match, or nil.
func (l *List) whyUnmatchable(i int) error {
	r := l.Rules[i]
	name := strings.ToLower(r.Name)
	if name == "icmpv6" {
		name = "icmp"
	}

	switch {
	case protocols[name] != 0:
		return fmt.Errorf("each rule starts with a peer, and %s is a protocol; write %q, or add the domain if a workload has that name",
			r.Name, l.respell(i, protocols[name]))

	case r.Prefix.IsSingleIP() && r.Prefix.Addr().IsUnspecified():
		return fmt.Errorf("no peer has the unspecified address; write %q for all addresses", r.withPeer(anyPeer))

	case strings.Count(name, ".") == 3 && strings.Trim(name, "0123456789.-") == "":
		return errors.New(`it is a name, and not a range of addresses; write a prefix such as "192.0.2.0/24"`)
	}
	return nil
}

// respell returns the probable meaning of a rule that has a protocol in the place of its peer.
func (l *List) respell(i int, p Protocol) string {
	// A bare protocol is meant for the peer and the ports of the rule before it, as in "db:53/tcp,udp".
	r := l.Rules[i]
	isBare := r.Port == 0 && r.Protocol == 0
	var before string
	if isBare && i > 0 && protocols[strings.ToLower(l.Rules[i-1].Name)] == 0 {
		r = l.Rules[i-1]
		if r.Protocol != 0 || p == ICMP {
			before = r.String() + ","
		}
	} else {
		r = r.withPeer(anyPeer)
	}

	r.Protocol = p
	if p == ICMP {
		r.Port, r.LastPort = 0, 0
	}
	return before + r.String()
}

func (r Rule) withPeer(name string) Rule {
	return Rule{Name: name, Protocol: r.Protocol, Port: r.Port, LastPort: r.LastPort}
}
