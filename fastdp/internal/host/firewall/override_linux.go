package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
)

// Overridden returns the chains of iptables, such as "ip filter ufw-user-forward", with a rule that denies
// traffic of the overlay's range but comes after a rule of [Ensure] that accepts this traffic.
// Routed traffic is considered only if exposed is set.
func Overridden(bridge string, overlay netip.Prefix, exposed bool) (names []string, err error) {
	t := trafficSpec{Kind: traffic.Bridged, Bridge: bridge, IPv6: is6(overlay), Subnet: overlay}
	classes := t.classes()
	if exposed {
		t.Kind = traffic.Routed
		classes = append(classes, t.classes()...)
	}
	err = inspect(func(in *inspection) {
		for _, c := range classes {
			c.BridgeNetfilter, c.State = true, ruleset.New // other networks open connections too
			for _, b := range in.Bases(c) {
				for _, r := range in.overridden(t, b, c) {
					if name := fmt.Sprintf("%s %s %s", r.FamilyName(), r.Table, r.Name); !slices.Contains(names, name) {
						names = append(names, name)
					}
				}
			}
		}
	})
	return names, err
}

// overridden returns the rules that single out and drop some packets of a class if our rules do not accept
// the packets first.
func (in *inspection) overridden(t trafficSpec, b ruleset.Base, c ruleset.Class) []ruleset.Rule {
	if !isForward(b) {
		return nil
	}
	rules := in.rules(b)
	accepted, last := ourRules(rules, t.Bridge)
	if c.Path == ruleset.Routed {
		accepted = last
	}
	if accepted == 0 {
		return nil
	}
	skip := func(r ruleset.Rule) bool {
		if r.Chain != b.Chain {
			return strings.HasPrefix(r.Name, "KUBE-")
		}
		return r.Number <= accepted || r.Number <= len(rules) && marked(rules[r.Number-1], t.Bridge)
	}
	return only(in.Fate(b, c, skip).Drops, in.Fate(b, t.control(c), skip).Drops)
}
