package firewall

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/privilege"
)

// weaveChains are the chains of Weave Net 2.8 for forwarding, exposed addresses and encryption: section 9.6 of
// docs/protocol/weavenet-overlay.md, and section 5.1 of docs/protocol/weavenet-ipsec.md.
var weaveChains = []string{
	"WEAVE", "WEAVE-EXPOSE", "WEAVE-CANARY",
	"WEAVE-IPSEC-IN", "WEAVE-IPSEC-IN-MARK", "WEAVE-IPSEC-OUT", "WEAVE-IPSEC-OUT-MARK",
}

// policyChain is the prefix of the chains of Weave Net's policy controller.
const policyChain = "WEAVE-NPC"

// iptables are the tables with chains of Weave Net.
var iptables = []string{"filter", "nat", "mangle"}

// weaveForwarding returns the rules of Weave Net in the chain FORWARD. With its policy controller, Weave Net
// has different rules.
func weaveForwarding(bridge string) []rule {
	return append(Rules{Bridge: bridge}.forwarding(), rule{in: named("docker0"), out: named(bridge), verdict: drop})
}

// RemoveWeaveNetRules removes the rules of Weave Net 2.8 for a bridge from iptables-nft and iptables-legacy. Weave Net creates
// them again when it starts. The rules of its policy controller, and those on which they depend, stay.
func RemoveWeaveNetRules(bridge string) (found WeaveNetRules, err error) {
	if err := device.CheckNames(bridge); err != nil {
		return found, err
	}
	err = found.remove(bridge)
	return found, privilege.Wrap(err, "removing the firewall rules of Weave Net")
}

// replaceWeaveNetRules is like [RemoveWeaveNetRules] for a host whose containers keep running.
func replaceWeaveNetRules(bridge string, subnets []netip.Prefix) (WeaveNetRules, error) {
	found := WeaveNetRules{replaced: true, subnets: subnets}
	err := found.remove(bridge)
	return found, privilege.Wrap(err, "removing the firewall rules of Weave Net")
}

// remove removes the rules from both variants of iptables.
func (w *WeaveNetRules) remove(bridge string) error {
	err := nft.Do(0, func(conn *nftables.Conn) error { return w.removeNFT(conn, bridge) })
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	for _, table := range iptables {
		err = errors.Join(err, w.removeLegacy(table, bridge))
		if errors.Is(err, errLocked) {
			break
		}
	}
	return err
}

// classify records the chains of Weave Net by their names, and returns those to remove.
func (w *WeaveNetRules) classify(table string, chains []string) (remove []string) {
	for _, name := range chains {
		switch {
		case slices.Contains(weaveChains, name), w.controller && strings.HasPrefix(name, policyChain):
			remove = append(remove, name)
			w.Removed = append(w.Removed, table+" "+name)
		case strings.HasPrefix(name, policyChain):
			w.Policy = true
		}
	}
	return remove
}

// removeNFT removes chains and rules of iptables-nft in one transaction.
func (w *WeaveNetRules) removeNFT(conn *nftables.Conn, bridge string) error {
	all, err := conn.ListChainsOfTableFamily(filterFamily)
	if err != nil {
		return err
	}
	for _, table := range iptables {
		chains := slices.DeleteFunc(slices.Clone(all), func(c *nftables.Chain) bool { return c.Table.Name != table })
		var names []string
		for _, c := range chains {
			names = append(names, c.Name)
		}
		remove := w.classify(table, names)
		if len(remove) == 0 {
			continue
		}
		if err := w.planNFT(conn, chains, remove, bridge); err != nil {
			return err
		}
	}
	return nil
}

// planNFT adds the removal of chains, and of the jumps to them, to a transaction.
func (w *WeaveNetRules) planNFT(conn *nftables.Conn, chains []*nftables.Chain, remove []string, bridge string) error {
	var forwarding []string
	for _, rule := range weaveForwarding(bridge) {
		forwarding = append(forwarding, identity(rule.compile(false)))
	}
	for _, c := range chains {
		if slices.Contains(remove, c.Name) {
			conn.FlushChain(c)
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return err
		}
		for _, r := range rules {
			forwards := c.Name == "FORWARD" && !w.Policy && !marked(r, bridge) && slices.Contains(forwarding, identity(r.Exprs))
			if forwards || w.controller && c.Name == "FORWARD" && denies(r, bridge) || slices.ContainsFunc(r.Exprs, func(e expr.Any) bool { v, ok := e.(*expr.Verdict); return ok && slices.Contains(remove, v.Chain) }) {
				_ = conn.DelRule(&nftables.Rule{Table: c.Table, Chain: c, Handle: r.Handle}) // it fails only for rules without a handle
			}
		}
	}
	for _, c := range chains {
		if slices.Contains(remove, c.Name) {
			conn.DelChain(c)
		}
	}
	return nil
}
