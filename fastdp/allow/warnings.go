package allow

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Warnings describes the rules that are valid, but probably do not mean what their author intended. For example,
// "internet:443" is a rule for a workload called internet. Each warning says how to write either meaning. The wording may
// change. A nil List has no warnings.
func (l *List) Warnings() (warnings []string) {
	if l == nil {
		return nil
	}
	for i, r := range l.Rules {
		doubt := r.doubt()
		if doubt == "" {
			doubt = l.doubtInContext(i)
		}
		if doubt != "" {
			warnings = append(warnings, fmt.Sprintf("rule %q %s", r, doubt))
		}
	}
	return warnings
}

// doubt returns the warning that a rule deserves in any list, or "".
func (r Rule) doubt() string {
	if r.Name == "" {
		return r.addressDoubt()
	}
	name := strings.ToLower(r.Name)
	labels := strings.Split(strings.TrimSuffix(name, "."), ".")
	isNumeric := func(label string) bool { return strings.Trim(label, "0123456789-") == "" }
	switch advice := adviceForWord(name); {
	case advice != "":
		return fmt.Sprintf("is for a workload called %s; %s, or add the domain to the workload's name", name, advice)
	case name == "*.":
		return `allows all outside names; write "*" for that, or "*.example.com" for one domain`
	case len(labels) == 1 && labels[0] != name:
		return "is for a top-level domain, because of its final dot; remove the dot, or the separator after it"
	case len(labels) > 1 && isNumeric(labels[len(labels)-1]), len(labels) == 4 && isNumeric(labels[0]+labels[1]+labels[2]):
		return `is for a name, and not for addresses; write an address or a prefix such as "192.0.2.0/24"`
	}
	return ""
}

// adviceForWord returns advice if a name is more likely a misplaced word than the name of a workload.
func adviceForWord(name string) string {
	switch name {
	case "tcp", "udp", "sctp", "icmp", "icmpv6":
		return `write a protocol after a peer, as in "db:53/udp" or "any/icmp"`
	case "http", "https", "port", "ports":
		return `write a port number after a peer, as in "web:443" or "any:443"`
	case "internet", "public", "world":
		return `write "@internet" for all public addresses`
	case "host":
		return `write "@host" for the host on which the workload runs`
	case "refuse", "reject":
		return `write "@refuse" to refuse denied connections`
	case "all", "everything", "nothing", "true", "false", "yes", "no", "off", "null", "nil":
		return `write "any" to allow everything, or "none" to deny everything`
	case "com", "org", "net", "io":
		return "remove the separator within the outside name"
	case "localhost":
		return "a workload reaches itself without a rule, so remove the rule"
	}
	if isNegation(name) || strings.HasPrefix(name, "-") {
		return "a list has no exceptions, so name only what is allowed"
	}
	return ""
}

func isNegation(word string) bool {
	return slices.Contains([]string{"except", "excluding", "exclude", "without", "but", "not", "deny"}, word)
}

// commonPorts are more likely a port than the last group of an IPv6 address.
var commonPorts = []int{22, 25, 53, 80, 443, 3306, 5432, 6379, 8000, 8080, 8443}

func (r Rule) addressDoubt() string {
	if !r.Prefix.IsSingleIP() {
		return ""
	}
	addr := r.Prefix.Addr()
	if addr.IsUnspecified() {
		return `is for the unspecified address, which no peer has; write "any" for all addresses`
	}
	text := addr.String()
	if i := strings.LastIndexByte(text, ':'); i >= 0 && r.Port == 0 && r.Protocol != ICMP && isAddress(text[:i]) {
		if port, _ := strconv.Atoi(text[i+1:]); slices.Contains(commonPorts, port) {
			return fmt.Sprintf(`is for all ports of one address; write "[%s]:%d" for port %[2]d, or "[%s]:1-65535" for that address`, text[:i], port, text)
		}
	}
	return ""
}

// doubtInContext warns about a rule that another rule makes pointless. Its author usually believes that it narrows
// the other rule, as in "* example.com" and "any db".
func (l *List) doubtInContext(i int) string {
	r := l.Rules[i]
	allowsAll := func(other Rule) bool {
		return other.Prefix.Bits() == 0 && (r.Name != "" || other.Prefix.Overlaps(r.Prefix)) && other.Port == 0 && other.Protocol == 0
	}
	isDotted := strings.Contains(r.Name, ".")
	// Beside "any", a rule for an outside name or for the internet still has an effect: it makes names resolve.
	opensDNS := isDotted || r.Name == "*" || r.IsInternet()
	switch {
	case isDotted && i > 0 && l.Rules[i-1] == Rule{Name: "*"}:
		return `follows "*", which allows all outside names; write "*.example.com" for one domain, or put "*" last`
	case !opensDNS && r.Prefix.Bits() != 0 && slices.ContainsFunc(l.Rules, allowsAll):
		return "adds nothing, because another rule allows all addresses; remove one of the two"
	}
	return ""
}
