package firewall

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/privilege"
)

// Obstacles returns the parts of the host's firewall that drop traffic unless a rule accepts it. It
// does not evaluate the rules, so use it to explain why packets were lost. It changes nothing.
func Obstacles(t Traffic) (list []Obstacle, err error) {
	hook, family, bridgeFilter := *nftables.ChainHookForward, filterFamily, "bridge/bridge-nf-call-iptables"
	if t.Kind == ToDNS || t.Kind == FromPeers {
		hook = *nftables.ChainHookInput
	}
	if t.IPv6 {
		family, bridgeFilter = nftables.TableFamilyIPv6, "bridge/bridge-nf-call-ip6tables"
	}
	if t.Kind == Bridged && device.Sysctl(bridgeFilter) != "1" { // br_netfilter does not show the packets to the firewall
		return nil, nil
	}
	list = legacyObstacles(t)
	err = reading(func(conn *nftables.Conn) error {
		chains, err := conn.ListChains()
		for _, c := range chains {
			if c.Hooknum == nil || c.Table.Family != family && c.Table.Family != nftables.TableFamilyINet {
				continue
			}
			prerouting := *c.Hooknum == *nftables.ChainHookPrerouting && t.Kind == Bridged && t.Subnet.IsValid()
			if !prerouting && (*c.Hooknum != hook || ofIptables(c) && c.Name == "FORWARD") { // Ensure opens FORWARD
				continue
			}
			rules, err := conn.GetRules(c.Table, c)
			if err != nil {
				return err
			}
			if prerouting {
				list = append(list, reversePathFilter(c, rules, t)...)
			} else {
				list = slices.Concat(list, deniedPorts(conn, c, rules, t), closedChain(conn, chains, c, rules, t))
			}
		}
		return err
	})
	return list, privilege.Wrap(err, "the packet filter")
}

// closedChain describes a chain if it drops or rejects by default.
func closedChain(conn *nftables.Conn, all []*nftables.Chain, c *nftables.Chain, rules []*nftables.Rule, t Traffic) []Obstacle {
	does := drops(c, rules)
	if does == "" {
		return nil
	}
	var o Obstacle
	switch {
	case ofIptables(c) && ofUfw(rules):
		o.Fix = t.ufwFix()
	case ofIptables(c) && !native(rules):
		o.Fix = t.iptablesFix(map[bool]string{false: "iptables", true: "ip6tables"}[t.IPv6])
	case c.Table.Name == "firewalld":
		o.Fix = t.firewalldFix()
	case plainName.MatchString(c.Table.Name) && plainName.MatchString(c.Name):
		o.Fix = t.nftFix(fmt.Sprintf("%s %s %s", familyName(c.Table), c.Table.Name, c.Name))
	}
	if !plainName.MatchString(t.Bridge) {
		o.Fix = ""
	}
	o.Cause = fmt.Sprintf("%s %s %s", describeChain(c, rules), does, t.Kind)
	excepts := func(r *nftables.Rule) bool {
		return t.Kind == FromPeers && hasPort(conn, r, t.Port) || t.Kind != FromPeers && mentions(r, t.Bridge)
	}
	o.Excepted = slices.ContainsFunc(all, func(other *nftables.Chain) bool { // ufw and firewalld use further chains
		if other.Table.Name != c.Table.Name || other.Table.Family != c.Table.Family {
			return false
		}
		rules, _ := conn.GetRules(other.Table, other) // an unreadable chain makes no exception
		return slices.ContainsFunc(rules, excepts)
	})
	return []Obstacle{o}
}

// reversePathFilter describes a prerouting chain that looks up the route to a packet's source, as
// firewalld does for IPv6. Such a filter drops bridged packets if the host has no route to their subnet.
func reversePathFilter(c *nftables.Chain, rules []*nftables.Rule, t Traffic) []Obstacle {
	looksUpSource := func(e expr.Any) bool {
		fib, isFib := e.(*expr.Fib)
		match, isMatch := e.(*expr.Match)
		return isFib && fib.FlagSADDR || isMatch && match.Name == "rpfilter"
	}
	otherVersion := nft.IPv6.Only()
	if t.IPv6 {
		otherVersion = nft.IPv4.Only()
	}
	filters := func(r *nftables.Rule) bool {
		return slices.ContainsFunc(r.Exprs, looksUpSource) && !hasCondition(r.Exprs, otherVersion)
	}
	if !slices.ContainsFunc(rules, filters) {
		return nil
	}
	bridge, _ := device.Lookup(t.Bridge)                            // a missing bridge has no routes
	routes, _ := netlink.RouteGet(t.Subnet.Addr().Next().AsSlice()) // fails if there is no route
	if len(routes) > 0 && routes[0].LinkIndex == bridge.Index {
		return nil
	}
	o := Obstacle{Cause: fmt.Sprintf("%s has a reverse path filter (rpfilter), and this host has no route to %s; an exposed host keeps such a route across reboots",
		describeChain(c, rules), t.Subnet)}
	if plainName.MatchString(t.Bridge) {
		o.Fix = fmt.Sprintf("ip route add %s dev %s", t.Subnet, t.Bridge)
	}
	return []Obstacle{o}
}

// hasCondition reports whether a rule's expressions contain the expressions of a condition.
func hasCondition(rule, condition []expr.Any) bool {
	for i := len(condition); i <= len(rule); i++ {
		if reflect.DeepEqual(rule[i-len(condition):i], condition) {
			return true
		}
	}
	return false
}

// describeChain names the program that manages a base chain, or else the chain.
func describeChain(c *nftables.Chain, rules []*nftables.Rule) string {
	switch {
	case c.Table.Name == "firewalld":
		return "firewalld"
	case ofUfw(rules):
		return "ufw"
	case ofIptables(c) && !native(rules):
		return "the iptables chain " + c.Name
	}
	return strings.ReplaceAll(fmt.Sprintf("the chain %s of the nftables table %s", c.Name, c.Table.Name), "`", "'") // backquotes mark commands
}

func ofIptables(c *nftables.Chain) bool {
	return c.Table.Family != nftables.TableFamilyINet && c.Table.Name == "filter" && (c.Name == "INPUT" || c.Name == "FORWARD")
}

// ofUfw reports whether the rules of a base chain jump to ufw's chains.
func ofUfw(rules []*nftables.Rule) bool {
	return slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return strings.HasPrefix(actionOf(r).chain, "ufw") })
}

// reading calls f with a connection to nftables that has a timeout. A kernel without nftables has no rules.
func reading(f func(*nftables.Conn) error) error {
	err := nft.Do(0, f)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// hasPort reports whether a rule compares something with a port, or looks it up in a set that contains it.
func hasPort(conn *nftables.Conn, r *nftables.Rule, port uint16) bool {
	data := binary.BigEndian.AppendUint16(nil, port)
	between := func(ports [2]uint16) bool {
		return ports[0] <= port && port <= ports[1] && ports != [2]uint16{0, math.MaxUint16}
	}
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		switch e := e.(type) {
		case *expr.Cmp:
			return bytes.Equal(e.Data, data)
		case *expr.Range:
			return len(e.FromData) == 2 && bytes.Compare(e.FromData, data) <= 0 && bytes.Compare(data, e.ToData) <= 0
		case *expr.Lookup:
			elements, err := conn.GetSetElements(&nftables.Set{Table: r.Table, Name: e.SetName})
			return err == nil && slices.ContainsFunc(elements, func(e nftables.SetElement) bool { return bytes.Equal(e.Key, data) })
		case *expr.Match: // of iptables
			switch m := e.Info.(type) {
			case *xt.Tcp:
				return between(m.DstPorts)
			case *xt.Udp:
				return between(m.DstPorts)
			}
		}
		return false
	})
}

// drops returns "drops" or "rejects" if a chain does so by default.
func drops(c *nftables.Chain, rules []*nftables.Rule) (does string) {
	if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
		return "drops"
	}
	if len(rules) == 0 {
		return ""
	}
	switch last := rules[len(rules)-1]; {
	case !actionOf(last).denies || actionOf(last).conditional:
		return ""
	case has[*expr.Verdict](last):
		return "drops"
	}
	return "rejects"
}

func familyName(t *nftables.Table) string {
	switch t.Family {
	case nftables.TableFamilyINet:
		return "inet"
	case nftables.TableFamilyIPv6:
		return "ip6"
	}
	return "ip"
}

// mentions reports whether a rule contains a comparison with the name of a device.
func mentions(r *nftables.Rule, device string) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		c, ok := e.(*expr.Cmp)
		return ok && string(bytes.TrimRight(c.Data, "\x00")) == device
	})
}

// hostObstacles describes the rules of other programs that seem to drop the traffic between containers,
// and the kernel settings that keep an exposed host from routing.
func hostObstacles(f Rules) (list []string) {
	for _, v6 := range slices.Compact([]bool{false, f.HasIPv6()}) {
		found, _ := Obstacles(Traffic{Kind: Bridged, Bridge: f.Bridge, IPv6: v6}) // unreadable rules raise no suspicion
		for _, o := range found {
			if text := Suspected + o.String(); !o.Excepted && !slices.Contains(list, text) {
				list = append(list, text)
			}
		}
	}
	if len(f.family(false).Exposed) > 0 && device.Sysctl("ipv4/ip_forward") == "0" {
		list = append(list, ForwardingDisabled)
	}
	if len(f.family(true).Exposed) > 0 && device.Sysctl("ipv6/conf/all/forwarding") == "0" {
		list = append(list, ForwardingDisabled6)
	}
	return list
}
