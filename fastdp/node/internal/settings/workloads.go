package settings

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Stored is the value that a node stores for its next run.
type Stored struct {
	Record
	// Origins lists the workloads that were attached under other settings than Record, by ID.
	Origins map[string]Origin `json:"origins,omitempty"`
}

// An Origin holds the settings under which a workload was attached.
type Origin struct {
	// Namespace and MAC distinguish the attachment from a later attachment with the same ID. Each is zero if it is unknown.
	Namespace namespace.Identity `json:"netns,omitzero"`
	MAC       string             `json:"mac,omitempty"`
	Settings  environment        `json:"settings"`
}

// environment holds the settings on which a workload depends for as long as it is attached.
type environment struct {
	Shared
	Resolver string `json:"resolver,omitempty"`
	Expose   bool   `json:"expose,omitempty"`
}

func (r Record) environment() environment {
	e := environment{r.Shared, r.Resolver, r.Expose}
	e.ReclaimAfter, e.MTU = 0, 0 // workloads follow a change of these settings
	return e
}

func (o Origin) describes(att workload.Record) bool {
	return (o.Namespace.IsZero() || o.Namespace == att.Namespace) && (o.MAC == "" || att.MAC == "" || o.MAC == att.MAC)
}

// Inherit returns the origins of the workloads that are running at a start. A workload without a stored origin was
// attached under the settings of the previous run.
func (s Stored) Inherit(running []workload.Record) map[string]Origin {
	if s.Name == 0 { // the state file is new, or has no settings yet
		return nil
	}
	origins := make(map[string]Origin)
	for _, att := range running {
		o := Origin{att.Namespace, att.MAC, s.environment()}
		if earlier, ok := s.Origins[att.ID]; ok && earlier.describes(att) {
			o.Settings = earlier.Settings
		}
		if !att.IsHost() {
			origins[att.ID] = o
		}
	}
	return origins
}

// Start sets the settings of this run, and forgets the workloads that were attached under the same settings. Call it
// before the other methods.
func (c *Changes) Start(now Record) {
	c.Now = now
	maps.DeleteFunc(c.Origins, func(_ string, o Origin) bool { return o.Settings == now.environment() })
}

// FormerSubnet returns the default subnet under which a workload was attached, or zero if the settings are unchanged.
func (c Changes) FormerSubnet(att workload.Record) netip.Prefix {
	if o, ok := c.Origins[att.ID]; ok && o.describes(att) {
		return o.Settings.DefaultSubnet
	}
	return netip.Prefix{}
}

// A change is a setting that has changed since a workload was attached, with the effect on that workload.
type change struct {
	setting, from, to, effect string
	remedy                    string // empty for the general remedy
}

// workloadProblems returns one problem for each change that affects running workloads.
func (c Changes) workloadProblems() (list []problem.Problem) {
	var found []change
	ids := map[change][]string{}
	for _, id := range slices.Sorted(maps.Keys(c.Origins)) {
		att, known := c.Lookup(id)
		if !known || !c.Origins[id].describes(att) {
			continue
		}
		changes := affecting(att, c.Origins[id].Settings, c.Now.environment())
		if len(changes) == 0 || !c.Running(att) {
			continue
		}
		for _, x := range changes {
			if ids[x] == nil {
				found = append(found, x)
			}
			ids[x] = append(ids[x], id)
		}
	}
	for _, x := range found {
		p := problem.SettingChanged.New(x.setting, "%s changed from %s to %s: %s %s", x.setting, x.from, x.to, phrase.AndMore(ids[x][0], len(ids[x])), x.effect)
		p.Remedy = cmp.Or(x.remedy, p.Remedy)
		list = append(list, p)
	}
	return list
}

// affecting returns the changes between two environments that affect a workload.
func affecting(att workload.Record, was, now environment) (list []change) {
	check := func(setting, from, to, effect string, affected bool) {
		if affected && from != to {
			list = append(list, change{setting: setting, from: from, to: to, effect: effect})
		}
	}
	has := func(match func(netip.Prefix) bool) bool { return slices.ContainsFunc(att.Addresses, match) }
	const apart = "may not reach new workloads"
	check("address range", prefixText(was.Range, "none"), prefixText(now.Range, "none"), "may have an address that is allocated again",
		has(func(p netip.Prefix) bool { return was.Range.Contains(p.Addr()) && !now.Range.Contains(p.Addr()) }))
	inOldSubnet := has(func(p netip.Prefix) bool { return p.Masked() == was.DefaultSubnet && now.Range.Contains(p.Addr()) })
	switch {
	case !inOldSubnet || was.DefaultSubnet == now.DefaultSubnet:
	case contains(now.DefaultSubnet, was.DefaultSubnet):
		list = append(list, change{
			setting: "default subnet", from: was.DefaultSubnet.String(), to: now.DefaultSubnet.String(),
			effect: fmt.Sprintf("cannot reach the added addresses with the prefix length /%d", was.DefaultSubnet.Bits()),
			remedy: "detach these workloads and attach them again, or recreate them",
		})
	default:
		check("default subnet", was.DefaultSubnet.String(), now.DefaultSubnet.String(), apart, true)
	}
	switch {
	case !was.IPv6:
	case !now.IPv6:
		check("IPv6", "on", "off", apart+" or the host via IPv6", has(func(p netip.Prefix) bool { return p.Addr().Is6() }))
	case was.Range6 != now.Range6:
		check("IPv6 range", prefixText(was.Range6, "automatic"), prefixText(now.Range6, "automatic"), apart+" via IPv6",
			has(func(p netip.Prefix) bool { return p.Addr().Is6() && !now.Range6.Contains(p.Addr()) }))
	default:
		check("IPv6 default subnet", was.Subnet6.String(), now.Subnet6.String(), apart+" via IPv6",
			has(func(p netip.Prefix) bool { return p.Masked() == was.Subnet6 }))
	}
	if was.Domain != "" {
		check("DNS domain", was.Domain, orOff(now.Domain), "can no longer resolve names in the old domain", true)
		listen, err := netip.ParseAddrPort(now.Resolver)
		check("DNS listen address", cmp.Or(was.Resolver, "the default"), now.Resolver, "may have lost the name server",
			err == nil && !(listen.Addr().IsUnspecified() && listen.Port() == 53))
	}
	check("exposure of the host", onOff(was.Expose), onOff(now.Expose), "may have lost the gateway and the name server", was.Expose && att.Network == "")
	return list
}
