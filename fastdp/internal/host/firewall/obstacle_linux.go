package firewall

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/privilege"
)

// Obstacles evaluates the host's firewall, and returns the rules and policies that drop the traffic by
// default or that single out a part of it. It disregards our own tables, and assumes that [Ensure] has run.
// It changes nothing.
func Obstacles(spec traffic.Spec) (list []traffic.Obstacle, err error) {
	t := trafficSpec(spec)
	list = legacyObstacles(t, readFilterAsEnsured(t))
	err = inspect(func(in *inspection) { list = append(list, in.obstacles(t)...) })
	return list, err
}

// hostObstacles describes the rules of other programs that drop the traffic of containers, and the kernel
// settings that keep an exposed host from routing. cutOff describes an obstacle for each kind of traffic that has
// lost all of its TCP connections over IPv4 in the default network.
func hostObstacles(f Rules) (list []Trouble, cutOff map[traffic.Kind]string) {
	cutOff = map[traffic.Kind]string{}
	specs := f.traffic()
	add := func(t trafficSpec, found []traffic.Obstacle) {
		for _, o := range found {
			if trouble, ok := t.summary(o); ok && !slices.Contains(list, trouble) {
				list = append(list, trouble)
			}
			if o.CutsOff && !t.IPv6 && t.Interface == "" {
				cutOff[t.Kind] = cmp.Or(cutOff[t.Kind], o.String())
			}
		}
	}
	legacy := map[bool]*xtTable{false: readFilter(f.Bridge, false), true: readFilter(f.Bridge, true)}
	for _, t := range specs {
		add(t, legacyObstacles(t, legacy[t.IPv6]))
	}
	err := inspect(func(in *inspection) {
		for _, t := range specs {
			add(t, in.obstacles(t))
		}
	})
	if err != nil {
		list = append(list, Trouble{Subject: traffic.SubjectUndecided, Text: fmt.Sprintf("%s%s: %v", Undecided, traffic.Bridged, err)})
	}

	return append(list, f.forwardingTrouble()...), cutOff
}

// forwardingTrouble describes the kernel settings that keep an exposed host from routing.
func (f Rules) forwardingTrouble() (list []Trouble) {
	for _, v6 := range []bool{false, true} {
		t, setting := Trouble{Subject: traffic.SubjectForwarding4, Text: forwardingDisabled}, "ipv4/ip_forward"
		if v6 {
			t, setting = Trouble{Subject: traffic.SubjectForwarding6, Text: forwardingDisabled6}, "ipv6/conf/all/forwarding"
		}

		ofVersion := func(p netip.Prefix) bool { return is6(p) == v6 }
		inDefault := slices.ContainsFunc(f.Exposed, ofVersion)
		inNamed := slices.ContainsFunc(f.Networks, func(n Network) bool { return slices.ContainsFunc(n.Addresses, ofVersion) })
		if (inDefault || inNamed) && device.Sysctl(setting) == "0" {
			t.Named = !inDefault
			list = append(list, t)
		}
	}
	return list
}

// maxNetworks limits the named networks for which each inspection evaluates the rules. Firewalls
// usually treat all of them alike, and "weaver check" tests a random sample.
const maxNetworks = 4

// traffic returns the traffic that a host with these rules has to accept from its containers.
func (f Rules) traffic() (list []trafficSpec) {
	add := func(kind traffic.Kind, subnet netip.Prefix, iface string) {
		t := trafficSpec{Kind: kind, Bridge: f.Bridge, Interface: iface, IPv6: is6(subnet), Subnet: subnet.Masked()}
		if kind == traffic.ToDNS {
			t.Port = dnsPort
		}
		if !slices.Contains(list, t) {
			list = append(list, t)
		}
	}

	for _, subnet := range f.allSubnets() {
		add(traffic.Bridged, subnet, "")
	}
	for _, v6 := range []bool{false, f.IPv6} {
		if !slices.ContainsFunc(list, func(t trafficSpec) bool { return t.IPv6 == v6 }) {
			list = append(list, trafficSpec{Kind: traffic.Bridged, Bridge: f.Bridge, IPv6: v6})
		}
	}
	for _, subnet := range f.Exposed {
		add(traffic.Routed, subnet, "")
		add(traffic.ToDNS, subnet, "")
	}

	for _, n := range f.Networks[:min(len(f.Networks), maxNetworks)] {
		for _, subnet := range n.Addresses {
			add(traffic.Bridged, subnet, n.Interface)
			add(traffic.Routed, subnet, n.Interface)
			add(traffic.ToDNS, subnet, n.Interface)
		}
	}
	return list
}

// summary describes an obstacle for the status. It returns false if the obstacle can only explain a loss.
func (t trafficSpec) summary(o traffic.Obstacle) (Trouble, bool) {
	switch {
	case o.Extent == traffic.All:
		return Trouble{Subject: subjectOf(t.Kind), Text: o.String(), Named: t.viaInterface()}, true
	case o.Extent == traffic.Likely:
		return Trouble{Subject: subjectOf(t.Kind), Text: traffic.Suspected + o.String(), Named: t.viaInterface()}, true
	case o.Extent == traffic.Excepted && t.Kind == traffic.Bridged: // other traffic is commonly limited to some networks
		return Trouble{Subject: traffic.SubjectUndecided, Text: fmt.Sprintf("%sall %s: %s, with exceptions", Undecided, t.Kind, o.Cause)}, true
	}
	return Trouble{}, false
}

// An inspection evaluates the rules of other programs.
type inspection struct {
	*ruleset.Inspector
	conn   *nftables.Conn
	chains map[ruleset.Chain][]*nftables.Rule // see rules
	err    error
}

// inspect calls f unless the kernel has no nftables.
func inspect(f func(*inspection)) error {
	err := reading(func(conn *nftables.Conn) error {
		inspector, err := ruleset.Inspect()
		if err != nil {
			return err
		}
		defer inspector.Close()
		in := &inspection{Inspector: inspector, conn: conn, chains: map[ruleset.Chain][]*nftables.Rule{}}
		f(in)
		return errors.Join(in.Err(), in.err)
	})
	return privilege.Wrap(err, "the packet filter")
}

// reading calls f with a connection to nftables that has a timeout. A kernel without nftables has no rules.
func reading(f func(*nftables.Conn) error) error {
	err := nft.Do(0, f)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// rules returns the rules of a base chain in the form that shows who wrote them.
func (in *inspection) rules(b ruleset.Base) []*nftables.Rule {
	rules, known := in.chains[b.Chain]
	if !known {
		c := chainOf(b)
		var err error
		rules, err = in.conn.GetRules(c.Table, c)
		if isForward(b) { // elsewhere, the rules only improve a message
			in.err = errors.Join(in.err, err)
		}
		in.chains[b.Chain] = rules
	}
	return rules
}

func chainOf(b ruleset.Base) *nftables.Chain {
	return &nftables.Chain{Name: b.Name, Table: &nftables.Table{Name: b.Table, Family: nftables.TableFamily(b.Family)}}
}

func ofIptables(c *nftables.Chain) bool {
	ip := c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyIPv6
	return ip && c.Table.Name == "filter" && (c.Name == "INPUT" || c.Name == "FORWARD")
}

// isForward reports whether [Ensure] adds rules to a chain.
func isForward(b ruleset.Base) bool { return b.Name == "FORWARD" && ofIptables(chainOf(b)) }

// A finding is a rule or a policy that drops a class of packets.
type finding struct {
	base   ruleset.Base
	rule   ruleset.Rule
	class  ruleset.Class
	extent traffic.Extent

	rejects     bool
	deliberate  bool
	reversePath bool // a route to the packets' source would avoid the rule
}

func (in *inspection) obstacles(t trafficSpec) (list []traffic.Obstacle) {
	var rules []ruleset.Rule
	byRule := map[ruleset.Rule][]finding{}
	for _, c := range t.classes() {
		for _, b := range in.Bases(c) {
			for _, f := range in.judge(t, b, c) {
				if byRule[f.rule] == nil {
					rules = append(rules, f.rule)
				}
				byRule[f.rule] = append(byRule[f.rule], f)
			}
		}
	}
	if in.Err() != nil {
		return nil // a rule that was not read may accept the traffic
	}
	for _, rule := range rules {
		// firewalld has several rules that reject by default, and they need the same command.
		if o := t.describe(byRule[rule], in.managerOf(byRule[rule][0].base)); !slices.Contains(list, o) {
			list = append(list, o)
		}
	}
	return list
}

// judge returns the rules of a base chain that drop one of the traffic's classes.
//
// It evaluates the chain for the class, and again for control packets that differ only in their port,
// protocol or bridge. A rule that applies to the class but not to the control was written for this traffic.
func (in *inspection) judge(t trafficSpec, b ruleset.Base, c ruleset.Class) []finding {
	if strings.HasPrefix(b.Table, tablePrefix) {
		return nil
	}
	// Most chains drop nothing. Find that out first, because belowOurs reads the chain again.
	fate := in.Fate(b, c, nil)
	if len(fate.Drops) == 0 || in.Err() != nil {
		return nil
	}
	// In FORWARD, our own rules accept the traffic before it reaches the rules below them.
	skip := in.belowOurs(b, t.Bridge)
	if skip != nil {
		fate = in.Fate(b, c, skip)
	}
	control := in.Fate(b, t.control(c), skip)

	// These rules single out a part of the traffic, such as the packets of one container.
	var list []finding
	for _, rule := range only(fate.Drops, control.Drops) {
		if !dropsByDefault(fate, rule) {
			list = append(list, finding{base: b, rule: rule, class: c, extent: traffic.Some, deliberate: true})
		}
	}
	if fate.Default == nil {
		return list
	}

	// This rule or policy drops every packet that no other rule accepts.
	rule := *fate.Default
	isPolicy := rule.Number == 0
	f := finding{
		base:       b,
		rule:       rule,
		class:      c,
		extent:     defaultExtent(c, fate, control),
		rejects:    fate.Rejects,
		deliberate: !isPolicy && !dropsByDefault(control, rule),
	}
	// The rule is a reverse path filter if a route back to the packets' source would avoid it.
	if c.Return != ruleset.ViaInput {
		withRoute := c
		withRoute.Return = ruleset.ViaInput
		f.reversePath = !dropsByDefault(in.Fate(b, withRoute, skip), rule)
	}
	return append(list, f)
}

// dropsByDefault reports whether rule drops the packets that no other rule singles out.
func dropsByDefault(fate ruleset.Fate, rule ruleset.Rule) bool {
	return fate.Default != nil && *fate.Default == rule
}

// defaultExtent returns how much of a class is lost in a chain that drops the class by default.
func defaultExtent(c ruleset.Class, fate, control ruleset.Fate) traffic.Extent {
	switch {
	case len(fate.Accepts) == 0:
		return traffic.All
	case len(only(fate.Accepts, control.Accepts)) > 0:
		return traffic.Excepted // an accepting rule was written for this traffic
	case c.State == 0:
		return traffic.Excepted // without a conntrack state, too little is known to raise an alarm
	}
	return traffic.Likely
}

// only returns the rules of a list that are missing in another list.
func only(list, other []ruleset.Rule) []ruleset.Rule {
	known := make(map[ruleset.Rule]bool, len(other))
	for _, r := range other {
		known[r] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(r ruleset.Rule) bool { return known[r] })
}

// belowOurs returns a function that selects the policy of FORWARD, and the rules that come after ours. If our
// rules are missing, [Ensure] is about to add them. Only the jumps for Docker's users and for Kubernetes
// are then certain to stay above them. belowOurs returns nil for other chains.
func (in *inspection) belowOurs(b ruleset.Base, bridge string) func(ruleset.Rule) bool {
	if !isForward(b) {
		return nil
	}
	rules := in.rules(b)
	_, above := ourRules(rules, bridge)
	if above == 0 {
		for above < len(rules) && leadingJump(rules[above]) {
			above++
		}
	}
	return func(r ruleset.Rule) bool { return r.Chain == b.Chain && (r.Number == 0 || r.Number > above) }
}

// ourRules returns the numbers of the first and the last rule that [Ensure] has added for a bridge, or zeros.
func ourRules(rules []*nftables.Rule, bridge string) (first, last int) {
	for i, r := range rules {
		if marked(r, bridge) {
			last = i + 1
			if first == 0 {
				first = last
			}
		}
	}
	return first, last
}
