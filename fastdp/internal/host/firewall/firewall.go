// Package firewall maintains the rules with which a host accepts, masquerades and restricts the traffic of an
// overlay, and finds the rules of other programs that block that traffic.
package firewall

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
)

// tablePrefix and the name of the bridge form the name of our own tables.
const tablePrefix = "overweave-"

// Table returns the name of the nftables tables that hold the rules of a [Rules].
func Table(bridge string) string { return tablePrefix + bridge }

// Rules describes the firewall rules for an overlay: they accept the traffic of its bridge and, if the host has addresses on
// the overlay, masquerade traffic between the overlay and other networks.
type Rules struct {
	// Bridge is the name of the bridge, or of a datapath's local port. It need not exist.
	Bridge string
	// SharedBridge says that the bridge belongs to another program, so that it may also connect machines outside the
	// overlay, such as the host's LAN. Unless the host is a gateway, it keeps routing for those machines.
	SharedBridge bool
	// Exposed are the subnets in which the host has an address on the bridge. Traffic from other networks is accepted for
	// these subnets only.
	Exposed []netip.Prefix
	// Subnets, if not nil, returns the subnets of this host's containers. They cause no rules, but are needed
	// to evaluate the rules of other programs that depend on addresses. Equal ignores it.
	Subnets func() []netip.Prefix
	// Masquerade enables masquerading between the exposed subnets and other networks, so that neither side needs a route to the
	// other.
	Masquerade bool
	// Routed are exposed subnets without masquerading.
	Routed []netip.Prefix
	// Local are addresses of containers of this host that see the source address of connections from other networks. Answers come
	// back to this host, which has the default route of its containers.
	Local []netip.Addr
	// Networks are the named networks in which the host has an interface. The host routes from there to the
	// outside, but never from one network to another.
	Networks []Network
	// Docker is Docker's default bridge if this host has members of named networks, and otherwise empty. Those
	// members are kept away from the containers on Docker's bridges.
	Docker string
	// Routes are the subnet routes of all gateways.
	Routes []SubnetRoute
	// Restrictions apply in addition to the restrictions that follow from Routes. A restricted host forwards for
	// the workloads of [Keeper.SetWorkload].
	Restrictions Restrictions
	// Admitted is a device, usually Docker's bridge, whose containers may open connections to the default network
	// although the host is restricted. It may be empty.
	Admitted string
	// Isolated is a device, usually Docker's bridge, whose containers may neither open connections to
	// the overlay nor reach the ports on which this host talks to its peers. It may be empty.
	Isolated string
	// PeerPort is the TCP and UDP port for peers. The next UDP port, for VXLAN, is isolated too.
	PeerPort uint16
	// GuardPeers drops the packets that workloads send to those ports of this host, or via this host to those ports of
	// any machine outside the overlay. A kernel without nftables does without it; see [Status.PeersUnguarded].
	GuardPeers bool
	// IPv6 adds the rules for routed IPv6 traffic. An exposed IPv6 subnet implies it. IPv6 traffic
	// within the bridge is always accepted, because containers may have addresses of their own.
	IPv6 bool
	// Tunnels is the guard of encrypted tunnels. Equal ignores it.
	Tunnels tunnelguard.Rules

	only6       bool // set by family
	bridgedOnly bool // FORWARD accepts only the traffic within the bridge
	lapsed      bool // the filters were missing recently; see lapseTime

	workloads *workloadIndex // set by the Keeper; Equal ignores it
}

// family returns the part of f that concerns IPv4, or IPv6. The kernel has separate tables for them.
func (f Rules) family(v6 bool) Rules {
	f.IPv6 = f.HasIPv6()
	f.Exposed = slices.DeleteFunc(slices.Clone(f.Exposed), func(p netip.Prefix) bool { return is6(p) != v6 })
	f.Local = slices.DeleteFunc(slices.Clone(f.Local), func(addr netip.Addr) bool { return addr.Is6() != v6 })
	f.Routes = slices.DeleteFunc(slices.Clone(f.Routes), func(r SubnetRoute) bool { return is6(r.Prefix) != v6 })
	f.only6 = v6
	return f
}

// HasIPv6 reports whether f includes rules for routed IPv6 traffic.
func (f Rules) HasIPv6() bool { return f.IPv6 || slices.ContainsFunc(f.Exposed, is6) }

// Equal reports whether f and g have the same fields.
func (f Rules) Equal(g Rules) bool {
	return f.Bridge == g.Bridge && f.lapsed == g.lapsed && f.Masquerade == g.Masquerade && f.IPv6 == g.IPv6 && f.Isolated == g.Isolated && f.PeerPort == g.PeerPort &&
		slices.Equal(f.Exposed, g.Exposed) && slices.Equal(f.Routed, g.Routed) && slices.Equal(f.Local, g.Local) && f.Docker == g.Docker &&
		slices.EqualFunc(f.Networks, g.Networks, Network.equal) && slices.Equal(f.Routes, g.Routes) &&
		f.Restrictions.equal(g.Restrictions) && f.GuardPeers == g.GuardPeers && f.Admitted == g.Admitted && f.SharedBridge == g.SharedBridge
}

// filterTable returns the table for [Rules.Isolated] and for a restricted host. It covers both IP versions, because
// the peer ports are also reachable via the link-local IPv6 address of the isolated device.
func (f Rules) filterTable() table {
	if f.Isolated == "" && f.restricted() {
		return f.gatewayTable()
	}
	if f.Isolated == "" {
		return table{}
	}

	const toOverlay, toHost = "isolated-forward", "isolated-input"
	in, out := named(f.Isolated), named(f.Bridge)
	chains := []chain{
		{toOverlay, noHook, []rule{
			{in: in, out: out, state: reply, verdict: goBack}, // the overlay may connect to the ports that Docker has published
			{in: in, out: out, verdict: drop},
		}},
		{toHost, noHook, []rule{
			{in: in, protocol: tcp, port: f.PeerPort, verdict: drop},
			{in: in, protocol: udp, port: f.PeerPort, verdict: drop},
			{in: in, protocol: udp, port: f.PeerPort + 1, verdict: drop},
		}},
		{"input", inputHook, []rule{{in: in, verdict: goTo, chain: toHost}}},
	}
	if !f.restricted() {
		return table{chains: append(chains, chain{"forward", forwardHook, []rule{{in: in, verdict: goTo, chain: toOverlay}}})}
	}

	// Both filters share one base chain, because each base chain costs every bridged frame.
	t := f.gatewayTable(rule{in: in, verdict: jump, chain: toOverlay})
	t.chains = append(chains, t.chains...)
	return t
}

// tasks says what the rules need nftables for, in words that follow "cannot".
func (f Rules) tasks() string {
	var list []string
	if f.Isolated != "" {
		list = append(list, "keep the containers on "+f.Isolated+" away from the overlay and the peer ports")
	}
	if len(f.natTable(false).chains)+len(f.natTable(true).chains) > 0 {
		list = append(list, "masquerade the containers' traffic")
	}
	if f.restricted() || len(f.networksTable().chains) > 0 {
		list = append(list, "restrict what the host routes")
	}
	return cmp.Or(strings.Join(list, ", or "), "write the rules")
}

// Result is the result of [Ensure].
type Result struct {
	// Added are the rules that were missing, in the syntax of iptables.
	Added []string
	// Removed is the number of removed rules that were no longer needed.
	Removed int
	// Moved is the number of rules that were moved below the rules of other programs.
	Moved int
	// Obstacles describe rules and settings of the host that may still block the overlay's traffic, and how to change them.
	Obstacles []Trouble
	// Blocked is as in [Status], but only for traffic between containers.
	Blocked string

	stranded string // likewise for traffic to other networks
}

// forwardingDisabled is the obstacle of an exposed host with net.ipv4.ip_forward=0. Unlike the other
// obstacles, it only matters if the host is used as a router.
const forwardingDisabled = "the host does not forward IP packets, so containers and other networks cannot reach each other: " +
	"`sysctl -w net.ipv4.ip_forward=1` enables forwarding"

// forwardingDisabled6 is like [forwardingDisabled] for IPv6.
const forwardingDisabled6 = "the host does not forward IPv6 packets, so containers and other networks cannot reach each other: " +
	"`sysctl -w net.ipv6.conf.all.forwarding=1` enables forwarding (an uplink that relies on router advertisements then needs accept_ra=2)"

// WeaveNetRules is the result of [RemoveWeaveNetRules].
type WeaveNetRules struct {
	Removed []string // removed chains, each with its table
	Policy  bool     // chains of the policy controller exist, and were not removed

	controller bool           // remove these, too
	replaced   bool           // our rules take over, so the containers must not lose their traffic
	subnets    []netip.Prefix // of those containers, as far as they are known
}

var (
	multicast  = netip.MustParsePrefix("224.0.0.0/4")
	multicast6 = netip.MustParsePrefix("ff00::/8")
	linkLocal6 = netip.MustParsePrefix("fe80::/10")
)

// subnets returns the exposed subnets without duplicates.
func (f Rules) subnets() (list []netip.Prefix) {
	for _, p := range f.Exposed {
		list = append(list, p.Masked())
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

// allSubnets returns the exposed subnets and the subnets of this host's containers.
func (f Rules) allSubnets() []netip.Prefix {
	if f.Subnets == nil {
		return f.Exposed
	}
	return slices.Concat(f.Exposed, f.Subnets())
}

// forwarding returns the rules for the FORWARD chain of iptables. The first rule is for traffic within the
// bridge, which passes the firewall if br_netfilter is enabled.
func (f Rules) forwarding() []rule {
	bridge := named(f.Bridge)
	rules := []rule{{in: bridge, out: bridge}}
	if f.bridgedOnly || (f.only6 && !f.IPv6) {
		return rules
	}
	for _, p := range f.subnets() {
		rules = append(rules, rule{out: bridge, to: inside(p)})
	}
	for _, n := range f.Networks {
		rules = append(rules, rule{in: named(n.Interface)}, rule{out: named(n.Interface), state: established})
	}
	rules = append(rules, f.routeForwarding()...)
	return append(rules, rule{in: bridge, out: notNamed(f.Bridge)}, rule{out: bridge, state: established})
}

// natTable returns the table that masquerades the packets of one IP version.
func (f Rules) natTable(v6 bool) table {
	f = f.family(v6)
	local := newAddrSet("local", v6, f.Local)
	rules := append(f.routeTranslation(), f.translation(local)...)
	if len(rules) == 0 {
		return table{}
	}
	return table{chains: []chain{natChain(rules)}, sets: []*addrSet{local}}
}

// natChain returns a chain for source NAT that leaves bridged frames alone. With br_netfilter, the frames
// on all bridges of the host pass that chain. Their addresses do not show that they are bridged, because a
// container that acts as a router exchanges packets from and to any subnet with its neighbours.
func natChain(rules []rule) chain {
	return chain{"postrouting", natHook, append([]rule{{state: bridged, verdict: goBack}}, rules...)}
}

// translation returns the ordered rules for masquerading. They exclude multicast and link-local
// traffic, which does not leave the overlay but passes these rules if br_netfilter is loaded.
func (f Rules) translation(local *addrSet) (rules []rule) {
	if !f.Masquerade {
		return nil
	}

	var inbound []rule
	for _, p := range f.subnets() {
		if slices.ContainsFunc(f.Routed, func(r netip.Prefix) bool { return r.Masked() == p }) {
			continue
		}
		if !is6(p) {
			rules = append(rules, rule{from: inside(p), to: inside(multicast), verdict: goBack})
		} else if len(rules) == 0 {
			rules = []rule{{to: inside(multicast6), verdict: goBack}, {to: inside(linkLocal6), verdict: goBack}, {from: inside(linkLocal6), verdict: goBack}}
		}
		if r := (rule{toSet: local, verdict: goBack}); len(f.Local) > 0 && !slices.Contains(rules, r) {
			rules = append(rules, r)
		}
		rules = append(rules, rule{from: inside(p), to: outside(p), verdict: masquerade})
		inbound = append(inbound, rule{from: outside(p), to: inside(p), verdict: masquerade})
	}

	// The filter cannot tell a packet that is routed back into the bridge from a bridged frame. A workload could pass
	// for the host by sending such a packet from an address outside the overlay.
	if len(inbound) > 0 && f.restricted() && !f.SharedBridge {
		rules = append(rules, rule{in: named(f.Bridge), out: named(f.Bridge), state: unpublished, verdict: goBack})
	}
	return append(rules, inbound...)
}

// Status describes the state of the rules.
type Status struct {
	Exposed    []netip.Prefix // subnets for which the rules were last applied
	Subnets    []netip.Prefix // those subnets, and the subnets of this host's containers
	Restricted bool           // those rules include the filter of a gateway
	Inbound    bool           // that filter admits any machine to the default network
	Refused    []netip.Addr   // some recent clients whose connections Restrictions.Lifted would have let through
	Repairs    int            // how often missing rules were restored
	Trouble    []Trouble      // rules and settings that may block the overlay's traffic
	Unfiltered string         // why the guard of encrypted tunnels is missing or incomplete

	// RefusedMembers are some recent clients of the host itself that Network.Exposed would have let in.
	RefusedMembers []netip.Addr

	// PeersUnguarded says that the kernel cannot have the rules for [Rules.GuardPeers].
	PeersUnguarded bool

	// Blocked describes a rule that is certain to drop every TCP connection between containers over
	// IPv4, or is empty. Other trouble may be intended, or may affect nobody. In the run that replaces Weave Net's
	// rules, Blocked also covers connections to other networks, because those rules have let them through.
	Blocked string
	// WeaveNetPolicy says that the chains of Weave Net's policy controller were found.
	WeaveNetPolicy bool
	// Inspected is false until the rules of other programs have been read for the first time.
	Inspected bool
}
