package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// A rule is a rule of the packet filter. It has three uses: the kernel gets it as nftables expressions, the
// log shows it as text, and [table.judge] applies it to open connections. Fields with the zero value match
// every packet.
type rule struct {
	in, out  link
	from, to subnet
	// fromWorkload and toSet require an address to be in a set of the rule's table.
	fromWorkload workloadSet
	toSet        *addrSet
	protocol     protocol
	port         uint16 // the destination port; requires protocol
	state        state

	verdict verdict
	chain   string // the target of jump and goTo
}

// A link matches the name of a network device.
type link struct {
	name     string
	isPrefix bool
	negated  bool
}

func named(name string) link          { return link{name: name} }
func notNamed(name string) link       { return link{name: name, negated: true} }
func startingWith(prefix string) link { return link{name: prefix, isPrefix: true} }

func (l link) matches(name string) bool {
	return l.name == "" || (name == l.name || l.isPrefix && strings.HasPrefix(name, l.name)) != l.negated
}

// A subnet matches an address. Even a negated subnet matches only the packets of its own IP version.
type subnet struct {
	prefix  netip.Prefix
	negated bool
}

func inside(p netip.Prefix) subnet  { return subnet{prefix: p} }
func outside(p netip.Prefix) subnet { return subnet{prefix: p, negated: true} }

func (s subnet) matches(addr netip.Addr) bool {
	return !s.prefix.IsValid() || s.prefix.Addr().Is6() == addr.Is6() && s.prefix.Contains(addr) != s.negated
}

// An addrSet is a named set of addresses of one IP version. Its elements can change without touching a rule.
type addrSet struct {
	name  string
	v6    bool
	addrs []netip.Addr // sorted
}

// newAddrSet returns a set with the IPv4 or the IPv6 addresses in a list.
func newAddrSet(name string, v6 bool, addrs []netip.Addr) *addrSet {
	addrs = slices.DeleteFunc(slices.Clone(addrs), func(addr netip.Addr) bool { return !addr.IsValid() || addr.Is6() != v6 })
	slices.SortFunc(addrs, netip.Addr.Compare)
	return &addrSet{name, v6, addrs}
}

func (s *addrSet) matches(addr netip.Addr) bool {
	if s == nil {
		return true
	}
	_, found := slices.BinarySearchFunc(s.addrs, addr, netip.Addr.Compare)
	return found
}

// protocol is an IP protocol number.
type protocol uint8

const tcp, udp protocol = 6, 17

// A state is a condition on the packet's connection, or on how the packet has reached the chain.
type state uint8

const (
	anyState state = iota
	// established matches both directions of a known connection, and ICMP errors about it. Our filters do
	// not use it, because it would also match a connection that was opened while the rules were missing.
	established
	// reply matches the packets from the server of a connection.
	reply
	// related matches ICMP errors about a known connection.
	related
	// published matches the connections to a published port, and those that a conntrack helper has announced.
	published
	// unpublished matches all other connections.
	unpublished
	// resumedByServer matches a TCP segment that looks as if it came from the server of a connection that
	// conntrack does not know. Conntrack would take that server for the client.
	resumedByServer
	// bridged matches the frames that pass from one port of a bridge to another, and that were not
	// addressed to the host before DNAT. It works only at natHook.
	bridged
	// opening matches a TCP segment without the ACK flag. No other segment can open a connection.
	opening
	// fromClientPort matches a packet whose source port is in the range from which Linux takes the ports of clients.
	fromClientPort
	// toGroup matches a packet that has arrived in a multicast frame.
	toGroup
)

var stateOptions = [...]string{
	established: "-m conntrack --ctstate RELATED,ESTABLISHED", reply: "-m conntrack --ctdir REPLY", related: "-m conntrack --ctstate RELATED",
	published: "-m conntrack --ctstate DNAT", resumedByServer: "! --syn -m conntrack --ctstate NEW",
	unpublished: "-m conntrack ! --ctstate DNAT",
	bridged:     "-m physdev --physdev-is-bridged -m conntrack ! --ctstate DNAT",
	opening:     "--tcp-flags ACK NONE", fromClientPort: "--sport 32768:65535", toGroup: "-m pkttype --pkt-type multicast",
}

type verdict uint8

const (
	accept verdict = iota
	goBack
	drop
	reject
	reset // rejects a TCP segment, which also ends an established connection
	masquerade
	jump
	goTo
	record // calls refusedChain, and continues with the next rule
)

// refusedChain records the source of a packet for [Status.Refused].
const refusedChain = "refused"

var verdictOptions = [...]string{
	accept: "-j ACCEPT", goBack: "-j RETURN", drop: "-j DROP", reject: "-j REJECT", reset: "-j REJECT --reject-with tcp-reset",
	masquerade: "-j MASQUERADE", jump: "-j ", goTo: "-g ", record: "-j " + refusedChain,
}

// String returns the rule in a syntax that resembles iptables.
func (r rule) String() string {
	var words []string
	add := func(present, negated bool, text string) {
		if present && negated {
			words = append(words, "!")
		}
		if present {
			words = append(words, text)
		}
	}
	add(r.in.name != "", r.in.negated, "-i "+r.in.pattern())
	add(r.out.name != "", r.out.negated, "-o "+r.out.pattern())
	add(r.from.prefix.IsValid(), r.from.negated, "-s "+r.from.prefix.String())
	add(r.to.prefix.IsValid(), r.to.negated, "-d "+r.to.prefix.String())
	if r.fromWorkload.index != nil {
		words = append(words, "-s @"+r.fromWorkload.setName())
	}
	if r.toSet != nil {
		words = append(words, "-d @"+r.toSet.name)
	}
	add(r.protocol == tcp, false, "-p tcp")
	add(r.protocol == udp, false, "-p udp")
	add(r.port != 0, false, fmt.Sprint("--dport ", r.port))
	add(r.state != anyState, false, stateOptions[r.state])
	return strings.Join(append(words, verdictOptions[r.verdict]+r.chain), " ")
}

func (l link) pattern() string {
	if l.isPrefix {
		return l.name + "+"
	}
	return l.name
}

// version returns the IP version that the rule's addresses require, or 0 if it has no addresses.
func (r rule) version() int {
	switch {
	case is6(r.from.prefix), is6(r.to.prefix), r.toSet != nil && r.toSet.v6:
		return 6
	case r.from.prefix.IsValid(), r.to.prefix.IsValid(), r.toSet != nil:
		return 4
	}
	return r.fromWorkload.version
}

func is6(p netip.Prefix) bool { return p.Addr().Is6() }
