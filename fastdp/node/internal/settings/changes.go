package settings

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// Changes reports how a run differs from the previous run. The zero value reports nothing. Its methods are safe for
// concurrent use.
type Changes struct {
	Previous, Now Record
	// Inherited lists the workloads that were running when this run started.
	Inherited []store.Attachment
	// Running reports whether an inherited workload still runs.
	Running func(store.Attachment) bool
}

// Problems returns the changes that still have an effect. ring is nil without an IPv4 allocator.
func (c Changes) Problems(router mesh.Status, ring *ipam.Status) []problem.Problem {
	return slices.Concat(c.Reductions(), c.workloadProblems(), c.peerProblems(router, ring))
}

// Reductions returns the protection that the previous run had and this run lacks.
func (c Changes) Reductions() (list []problem.Problem) {
	was, now := c.Previous, c.Now
	add := func(setting string, from, to any, effect string) {
		list = append(list, problem.ProtectionReduced.New(setting, "%s changed from %v to %v: %s", setting, from, to, effect))
	}
	isNew := func(subnet netip.Prefix) bool {
		return !slices.ContainsFunc(was.Trusted, func(old netip.Prefix) bool { return contains(old, subnet) })
	}
	switch {
	case was.Security == "":
	case now.Security == "":
		add("encryption", "on", "off", "traffic is unencrypted, and any host can join")
	case now.Security == mesh.SecurityNone && was.Security != mesh.SecurityNone:
		add("minimum security", was.Security, now.Security, "any host can join")
	case now.Security == mesh.SecurityLegacy && was.Security == mesh.SecurityPAKE:
		add("minimum security", was.Security, now.Security, "an attacker can guess the password offline")
	}
	if was.Security != "" && now.Security != "" && slices.ContainsFunc(now.Trusted, isNew) {
		add("trusted subnets", was.Trusted, now.Trusted, "traffic to the peers there may be unencrypted")
	}
	for _, guard := range []struct {
		setting, effect string
		lost            bool
	}{
		{"spoof guard", "workloads can use any address", was.SpoofGuard && !now.SpoofGuard},
		{"RA guard", "a workload can become the IPv6 gateway of other workloads", was.RAGuard && !now.RAGuard},
		{"backstop", "a flush of nftables joins the named networks", was.Backstop && !now.Backstop},
		{"isolation from Docker's bridge", "containers that are not attached can reach the overlay", was.DockerGuard && !now.DockerGuard},
	} {
		if guard.lost {
			add(guard.setting, "on", "off", guard.effect)
		}
	}
	return list
}

// workloadProblems returns the changes that affect an inherited workload, until that workload exits.
func (c Changes) workloadProblems() (list []problem.Problem) {
	was, now := c.Previous, c.Now
	check := func(setting, from, to, effect string, affected func(store.Attachment) bool) {
		if from == to {
			return
		}
		var ids []string
		for _, att := range c.Inherited {
			if !att.IsHost() && affected(att) && c.Running(att) {
				ids = append(ids, att.ID)
			}
		}
		if len(ids) > 0 {
			list = append(list, problem.SettingChanged.New(setting, "%s changed from %s to %s: %s %s", setting, from, to, andMore(ids[0], len(ids)), effect))
		}
	}
	has := func(match func(netip.Prefix) bool) func(store.Attachment) bool {
		return func(att store.Attachment) bool { return slices.ContainsFunc(att.Addresses, match) }
	}
	const apart = "may not reach new workloads"
	if was.Range != now.Range {
		check("address range", prefixText(was.Range, "none"), prefixText(now.Range, "none"), "may have an address that is allocated again",
			has(func(p netip.Prefix) bool { return was.Range.Contains(p.Addr()) && !now.Range.Contains(p.Addr()) }))
	} else {
		check("default subnet", was.DefaultSubnet.String(), now.DefaultSubnet.String(), apart,
			has(func(p netip.Prefix) bool { return p.Masked() == was.DefaultSubnet }))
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
		all := func(store.Attachment) bool { return true }
		check("DNS domain", was.Domain, orOff(now.Domain), "can no longer resolve names in the old domain", all)
		if listen, err := netip.ParseAddrPort(now.Resolver); err == nil && !(listen.Addr().IsUnspecified() && listen.Port() == 53) {
			check("DNS listen address", cmp.Or(was.Resolver, "the default"), now.Resolver, "may have lost the name server", all)
		}
	}
	if was.Expose {
		check("exposure of the host", "on", onOff(now.Expose), "may have lost the gateway and the name server",
			func(att store.Attachment) bool { return att.Network == "" })
	}
	return list
}

// peerProblems returns the changes that affect how other hosts see this host.
func (c Changes) peerProblems(router mesh.Status, ring *ipam.Status) (list []problem.Problem) {
	was, now := c.Previous, c.Now
	abandoned := func(e ipam.Entry) bool { return e.Peer == was.Name && !e.IsKnownPeer }
	if was.Name != now.Name && ring != nil && slices.ContainsFunc(ring.Entries, abandoned) {
		p := problem.SettingChanged.New("peer name", "peer name changed from %s to %s: the old name still owns this host's address ranges", was.Name, now.Name)
		p.Remedy = fmt.Sprintf("restore the name, or remove the peer %s on this host with %s", was.Name, nodeext.TermTakeOver)
		list = append(list, p)
	}
	failing := func(t mesh.TargetStatus) bool { return t.Direct && t.Err != nil && !t.Self }
	if was.Port != 0 && was.Port != now.Port && slices.ContainsFunc(router.Targets, failing) {
		p := problem.SettingChanged.New("port", "port changed from %d to %d: peers that are listed without a port are dialled on the new port", was.Port, now.Port)
		p.Remedy = "restore the port, or list the peers with their ports on all hosts"
		list = append(list, p)
	}
	return list
}
