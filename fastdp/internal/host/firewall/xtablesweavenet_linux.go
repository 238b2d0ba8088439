package firewall

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
)

var errStillNeeded = errors.New("the rules of Weave Net stay in iptables-legacy, because its chain FORWARD would drop the containers' traffic without them")

// removeLegacy removes chains and rules of a table of iptables-legacy in one step.
func (w *WeaveNetRules) removeLegacy(table, bridge string) error {
	found := *w
	wait := xtLockTimeout
	if w.replaced {
		wait = 0 // the daemon retries
	}

	err := editLegacy(xtIPv4, table, wait, func(t *xtTable) (bool, error) {
		found = *w
		if !found.removeFrom(t, table, bridge) {
			return false, nil
		}

		// Containers that work only thanks to Weave Net's rules must keep those rules.
		if w.replaced && table == "filter" && t.endangers(bridge, w.subnets) {
			return false, errStillNeeded
		}
		return true, nil
	})

	w.Policy = found.Policy
	if err == nil {
		w.Removed = found.Removed
	}
	return err
}

// endangers reports whether the table drops all connections between containers, or may drop the
// containers' traffic because our rules are still missing.
func (t *xtTable) endangers(bridge string, subnets []netip.Prefix) bool {
	if !t.hasRulesFor(bridge) {
		return t.deniesByDefault() || t.fate(trafficSpec{Kind: traffic.Bridged, Bridge: bridge}, tcp).dropped
	}

	for _, spec := range (Rules{Bridge: bridge, Exposed: subnets}).traffic() {
		if spec.Kind == traffic.Bridged && !spec.IPv6 && slices.ContainsFunc(legacyObstacles(spec, t), func(o traffic.Obstacle) bool { return o.CutsOff }) {
			return true
		}
	}
	return false
}

// ofWeaveNet reports whether a chain, which may be nil, belongs to Weave Net or its policy controller.
func (c *xtChain) ofWeaveNet() bool {
	return c != nil && (slices.Contains(weaveChains, c.name) || c.ofPolicyController())
}

func (c *xtChain) ofPolicyController() bool { return strings.HasPrefix(c.name, policyChain) }

// removeFrom removes Weave Net's chains and rules from a table in memory. It reports whether the
// table had any.
func (w *WeaveNetRules) removeFrom(t *xtTable, table, bridge string) bool {
	var names []string
	for _, c := range t.chains {
		names = append(names, c.name)
	}
	remove := w.classify(table, names)
	if len(remove) == 0 {
		return false
	}

	removed := func(c *xtChain) bool { return c != nil && slices.Contains(remove, c.name) }
	t.chains = slices.DeleteFunc(t.chains, removed)
	for _, c := range t.chains {
		c.rules = slices.DeleteFunc(c.rules, func(r xtRule) bool { return removed(r.jump) })
	}

	if table == "filter" {
		forward := t.forward()
		forward.rules = slices.DeleteFunc(forward.rules, func(r xtRule) bool {
			if w.controller && r.endsPolicies(bridge) {
				return true
			}
			return !w.Policy && r.forwardsForWeaveNet(bridge)
		})
	}
	return true
}

// forwardsForWeaveNet reports whether an entry is one of Weave Net's rules for traffic that enters
// or leaves by a bridge. Those rules have no comment, unlike ours.
func (e xtEntry) forwardsForWeaveNet(bridge string) bool {
	matches, comment := e.matches()
	device := named(bridge)
	switch {
	case comment != "":
		return false
	case e.verdict() == xtDrop:
		return e.only(named("docker0"), device)
	case e.verdict() != xtAccept:
		return false
	case len(matches) != 1:
		return e.only(device, device) || e.only(device, notNamed(bridge))
	}

	_, byState := matches[0].states()
	return byState && e.anyAddress() && e.anyProtocol() && e.link(xtIn) == link{} && e.link(xtOut) == device
}

// endsPolicies is like [denies] for a rule of iptables-legacy.
func (e xtEntry) endsPolicies(bridge string) bool {
	if e.targetName() != "NFLOG" {
		return e.verdict() == xtDrop && e.only(link{}, named(bridge))
	}

	const groupAt = 4 // in struct xt_nflog_info
	options := e.target().options()
	if len(options) < groupAt+2 || binary.NativeEndian.Uint16(options[groupAt:]) != policyLogGroup {
		return false
	}
	return e.link(xtIn) == link{} && e.link(xtOut) == named(bridge)
}
