// Package ruleset evaluates a host's nftables rules, whoever wrote them. The nftables libraries
// can read and write rules, but not evaluate them.
//
// It evaluates the rules for a class of packets of which only some bits are known, so a rule matches
// always, never or possibly. That answers two questions:
//
//   - A [Ruleset] proves that the rules have no effect on certain bridged packets, or on the packets of a
//     tunnel. The proof fails if a packet may reach anything but "accept", which includes every
//     expression that this package does not know.
//   - An [Inspector] finds the rules and policies that drop a class of packets.
package ruleset

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Traffic describes a class of packets: IP packets without options or VLAN tag that a bridge
// forwards from one port to another, and whose addresses are both in one subnet.
type Traffic struct {
	Bridge string
	Subnet netip.Prefix
	// BridgeNetfilter is true if bridged packets may pass the IP hooks.
	BridgeNetfilter bool

	onlyIP bool // ignore the chains that see the packets even without BridgeNetfilter
}

// family returns the nftables family of the packets' IP version.
func (t Traffic) family() byte {
	if t.Subnet.Addr().Is6() {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

// hookIngress is NF_INET_INGRESS. For the other hooks, the bridge family uses the numbers of the IP families.
const hookIngress = 5

// Ruleset is a snapshot of the nftables rules of a network namespace.
type Ruleset struct {
	chains  []*chain
	byName  map[Chain]*chain
	sets    map[Chain]*set   // sets are named like chains
	checked map[Traffic]bool // the proofs of CheckHost
	unread  error            // why the snapshot is empty
}

// A Chain identifies a chain.
type Chain struct {
	Family      byte // such as unix.NFPROTO_INET
	Table, Name string
}

// FamilyName returns the keyword of nft for the chain's family.
func (n Chain) FamilyName() string {
	return map[byte]string{
		unix.NFPROTO_INET: "inet", unix.NFPROTO_IPV4: "ip", unix.NFPROTO_IPV6: "ip6", unix.NFPROTO_NETDEV: "netdev", unix.NFPROTO_BRIDGE: "bridge",
	}[n.Family]
}

func (n Chain) String() string {
	return fmt.Sprintf("chain %q of table %s %q", n.Name, n.FamilyName(), n.Table)
}

func (n Chain) seesIP(t Traffic) bool {
	return n.Family == t.family() || n.Family == unix.NFPROTO_INET
}

// A Rule identifies a rule, or the policy of a base chain.
type Rule struct {
	Chain
	Number int // the position in the chain, from 1; 0 for the policy
}

type chain struct {
	Chain
	base     bool
	hook     uint32 // of a base chain
	priority int32  // of a base chain
	nat      bool   // the type of a base chain is "nat"
	drops    bool   // the policy of a base chain is not "accept"
	rules    [][]expression
}

// followsConntrack reports whether a base chain sees the state of connections. A chain that runs before
// conntrack sees every packet as invalid.
func (c *chain) followsConntrack() bool {
	return c.hook != unix.NF_INET_PRE_ROUTING && c.hook != unix.NF_INET_LOCAL_OUT || c.priority > priorityConntrack
}

// sees reports whether the kernel passes the traffic to the chain.
func (c *chain) sees(t Traffic) bool {
	forwarding := c.hook == unix.NF_INET_PRE_ROUTING || c.hook == unix.NF_INET_FORWARD || c.hook == unix.NF_INET_POST_ROUTING
	switch {
	case !c.base, t.onlyIP && (!c.seesIP(t) || !forwarding):
		return false
	case c.Family == unix.NFPROTO_NETDEV, c.Family == unix.NFPROTO_INET && c.hook == hookIngress:
		return true // assume that the chain's device is a port of the bridge
	case c.Family == unix.NFPROTO_BRIDGE:
		return forwarding && !IsCheckTable(c.Table, t.Bridge)
	default:
		return c.seesIP(t) && forwarding && t.BridgeNetfilter
	}
}

// Check returns nil if the rules accept all of the traffic without changing or recording it.
// Otherwise the error names a chain that may apply.
func (r *Ruleset) Check(t Traffic) error {
	if r.unread != nil {
		return r.unread
	}
	for _, c := range r.chains {
		if c.sees(t) {
			if err := r.accepts(c, t.packetAt(c)); err != nil {
				return err
			}
		}
		// The replies of a translated connection match no rule, but conntrack must see them to undo
		// the translation. So a NAT rule matters wherever it is and whatever it matches.
		for _, rule := range c.rules {
			if t.BridgeNetfilter && c.seesIP(t) && (t.family() == unix.NFPROTO_IPV4 || !t.onlyIP) && translatesInto(rule, t.Subnet) {
				return fmt.Errorf("%s may translate addresses to %s", c, t.Subnet)
			}
		}
	}
	return nil
}

// accepts returns nil if a base chain accepts all packets of a class without any other effect.
func (r *Ruleset) accepts(base *chain, p *packet) error {
	w := newWalk(r, base, p, nil)
	w.run()
	if w.firstEffect == nil {
		return nil
	}
	if at := w.firstEffect; at.Number > 0 {
		return fmt.Errorf("rule %d in %s may apply to %s", at.Number, at.Chain, p.name)
	}
	return fmt.Errorf("the policy of %s may drop %s", base, p.name)
}

func (r *Ruleset) rulesOf(name Chain) (rules [][]expression, ok bool) {
	c := r.byName[name]
	if c == nil {
		return nil, false
	}
	return c.rules, true
}

func (r *Ruleset) lookup(set Chain, key []bits) found { return r.sets[set].lookup(key) }
