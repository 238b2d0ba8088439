// Package ruleset proves that a host's netfilter rules have no effect on certain bridged packets, or on
// the packets of a tunnel.
//
// It evaluates the nftables rules for a packet of which only some bits are known, so a rule matches
// always, never or possibly. The proof fails if the packet may reach anything but "accept". That
// includes every expression that this package does not know.
package ruleset

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/link/netmac"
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
	chains []*chain
	byName map[chainName]*chain
	sets   map[chainName]*set // sets are named like chains
	unread error              // why the snapshot is empty
}

type chainName struct {
	family      byte
	table, name string
}

func (n chainName) String() string {
	family := map[byte]string{
		unix.NFPROTO_INET: "inet", unix.NFPROTO_IPV4: "ip", unix.NFPROTO_IPV6: "ip6", unix.NFPROTO_NETDEV: "netdev", unix.NFPROTO_BRIDGE: "bridge",
	}[n.family]
	return fmt.Sprintf("chain %q of table %s %q", n.name, family, n.table)
}

func (n chainName) seesIP(t Traffic) bool {
	return n.family == t.family() || n.family == unix.NFPROTO_INET
}

type chain struct {
	chainName
	base     bool
	hook     uint32 // of a base chain
	priority int32  // of a base chain
	drops    bool   // the policy of a base chain is not "accept"
	rules    [][]expression
}

// sees reports whether the kernel passes the traffic to the chain.
func (c *chain) sees(t Traffic) bool {
	forwarding := c.hook == unix.NF_INET_PRE_ROUTING || c.hook == unix.NF_INET_FORWARD || c.hook == unix.NF_INET_POST_ROUTING
	switch {
	case !c.base, t.onlyIP && (!c.seesIP(t) || !forwarding):
		return false
	case c.family == unix.NFPROTO_NETDEV, c.family == unix.NFPROTO_INET && c.hook == hookIngress:
		return true // assume that the chain's device is a port of the bridge
	case c.family == unix.NFPROTO_BRIDGE:
		return forwarding && c.table != netmac.Table(t.Bridge) // the shortcut makes that table's decision itself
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
	w := walk{rules: r, packet: p, base: base, returns: map[*chain]bool{}}
	returns, err := w.chain(base)
	if returns && base.drops {
		return fmt.Errorf("the policy of %s may drop %s", base, p.name)
	}
	return err
}

// walk evaluates one base chain and the chains that it jumps to.
type walk struct {
	rules   *Ruleset
	packet  *packet
	base    *chain
	returns map[*chain]bool // results so far, so that each chain is evaluated once
}

// chain reports whether a packet may return from the chain without a verdict.
func (w *walk) chain(c *chain) (returns bool, err error) {
	if returns, done := w.returns[c]; done {
		return returns, nil
	}
	w.returns[c] = true // ends the recursion if an inconsistent dump contains a loop
	defer func() { w.returns[c] = returns }()
	for i, rule := range c.rules {
		o := w.rule(rule)
		if o.match == never || o.verdict == unix.NFT_CONTINUE {
			continue
		}
		continues := o.match == possibly
		next := w.rules.byName[chainName{c.family, c.table, o.chain}]
		switch {
		case o.verdict == verdictAccept:
		case o.verdict == unix.NFT_RETURN:
			returns = true
		case (o.verdict == unix.NFT_JUMP || o.verdict == unix.NFT_GOTO) && next != nil:
			back, err := w.chain(next)
			if err != nil {
				return false, err
			}
			continues = continues || back && o.verdict == unix.NFT_JUMP
			returns = returns || back && o.verdict == unix.NFT_GOTO
		default:
			return false, fmt.Errorf("rule %d in %s may apply to %s", i+1, c, w.packet.name)
		}
		if !continues {
			return returns, nil
		}
	}
	return true, nil
}
