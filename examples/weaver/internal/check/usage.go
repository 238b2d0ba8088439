package check

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// usage holds the features that a host uses, each with the state of the check if the kernel cannot support it.
//
// It omits the features that the daemon replaces with a fallback, and the second lines of defence. The
// daemon reports on those itself.
type usage map[prereq.Feature]State

// newUsage returns the features that every host uses.
func newUsage() usage { return usage{prereq.Basics: Failed, prereq.FastUserSpace: Warning} }

// require adds a feature if it is used. The check fails if the kernel cannot support that feature.
func (u usage) require(feature prereq.Feature, used bool) {
	if used {
		u[feature] = Failed
	}
}

// configuredFeatures returns the features that a daemon with the given settings would use.
func configuredFeatures(c *Config) usage {
	mode := hostnet.Mode(c.Mode)
	settings := prereq.Settings{
		Datapath:       mode == hostnet.ModeFastdp || mode == hostnet.ModeBridgedFastdp,
		BridgedTunnels: mode == hostnet.ModeBridgedVXLAN,
		Masquerade:     c.Masquerade,
		SpoofGuard:     c.SpoofGuard,
		Policies:       c.NetworkPolicies,
		FlowRecords:    c.FlowRecords,
	}

	u := newUsage()
	for _, feature := range settings.Features() {
		u[feature] = Failed
	}
	return u
}

// activeFeatures returns the features that a running daemon uses.
func activeFeatures(r api.Report) usage {
	u := newUsage()
	hasBridge := hostnet.Mode(r.Bridge.Mode) != hostnet.ModeFastdp

	u.require(prereq.Firewall, r.Bridge.Firewall.Masquerade && len(r.Bridge.Addresses) > 0)
	u.require(prereq.KubernetesServices, r.Cluster != nil && hasBridge)
	u.require(prereq.Policies, r.Policies != nil && hasBridge)
	u.require(prereq.PolicySources, r.Policies != nil && r.Policies.Isolated > 0)
	u.require(prereq.FlowRecords, r.Flows != nil)

	for _, a := range r.Attachments {
		if a.Parked {
			continue
		}

		u.require(prereq.Networks, a.Network != "")
		u.require(prereq.Guests, a.TAP)
		u.require(prereq.GuestDHCP, a.DHCP)
		u.require(prereq.AccessRules, a.AllowFrom != "" || a.AllowTo != "")
		if strings.Contains(a.AllowTo, "@refuse") {
			u[prereq.Denials] = Warning
		}

		// The report does not say whether workloads get routes by default. If they do, the daemon reports the fault.
		routes := node.RouteMode(a.Routes)
		u.require(prereq.Routes, !a.TAP && (routes == node.SubnetRoutes || routes == node.ExitRoutes))

		for _, s := range r.Services {
			isClient := func(addr netip.Prefix) bool { return s.Subnet.Contains(addr.Addr()) }
			u.require(prereq.Services, !a.TAP && slices.ContainsFunc(a.Addresses, isClient))
		}
	}
	return u
}
