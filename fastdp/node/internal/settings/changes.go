package settings

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
)

// Changes reports how a run differs from earlier runs. The zero value reports nothing. Its methods are safe for
// concurrent use.
type Changes struct {
	Previous, Now Record
	// Origins lists the running workloads that were attached under other settings, by ID; see [Stored.Inherit].
	Origins map[string]Origin
	// Lookup returns the current record of a workload.
	Lookup func(id string) (att workload.Record, known bool)
	// Running reports whether a workload still runs. It may make system calls.
	Running func(workload.Record) bool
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
		{"spoof guard", "workloads can use any MAC address, and any IP address outside the range", was.SpoofGuard && !now.SpoofGuard},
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
