package problems

import (
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/compose/diagnose"
)

// Of returns the problems and the warnings in a report, without repetitions. The texts are not escaped.
func Of(r api.Report) (list []problem.Problem) {
	all := r.Problems
	if all == nil {
		all = derive(r)
	}
	all = slices.Concat(all, deriveReplaced(r, all))

	seen := map[string]bool{}
	for _, p := range all {
		if !seen[p.Text] {
			list = append(list, p)
		}
		seen[p.Text] = true
	}
	return list
}

// derive finds the problems in the report of a daemon of release 0.5 or older, which has no list of them. Every
// host is in that situation between an upgrade of the program and the restart of the daemon.
func derive(r api.Report) []problem.Problem {
	s := diagnose.Snapshot{
		Mesh: r.Router, PortMapping: r.PortMapping, Datapath: r.Datapath, Encryption: r.Encryption,
		IPAM: r.IPAM, IPAM6: r.IPv6, Networks: r.Networks, AddressTrouble: r.Bridge.Trouble, IPv6Off: r.IPv6Off,
		Faults:           r.Bridge.Faults,
		Firewall:         diagnose.ReleasedTroubles(r.Bridge.Firewall.Trouble),
		FirewallWarnings: diagnose.ReleasedTroubles(r.Bridge.Firewall.Warnings),
	}
	for _, att := range r.Attachments {
		w := diagnose.Workload{Name: att.ID, Network: att.Network, Addresses: att.Addresses, Missing: slices.Contains(r.Bridge.Missing, att.ID)}
		if att.Pod != nil {
			w.Name = att.Pod.String()
		}
		s.Workloads = append(s.Workloads, w)
	}
	list := slices.Concat(OfProgram(r.Outdated), deriveConflicts(r), OfGaps(r.Gaps), s.Problems(), OfDocker(r.NetworkWarnings))
	list = append(list, diagnose.Each(problem.MeshFailed.New, r.Switch.Problem)...)
	for _, route := range r.Routes {
		if len(route.Gateways) > 0 && route.Gateways[0].Problem != "" {
			list = append(list, problem.RouteDown.New(route.Prefix.String(), "route %s has no working gateway: %s", route, route.Gateways[0].Problem))
		}
	}
	list = append(list, diagnose.Each(problem.RouteUnused.New, r.RouteConflicts...)...)
	for i := range list {
		list[i].Remedy = Terms.Reword(list[i].Remedy)
	}
	if r.Policies != nil {
		list = append(list, OfPolicies(*r.Policies)...)
	}
	if r.Flows != nil {
		list = append(list, OfFlows(*r.Flows)...)
	}
	if r.Cluster != nil {
		list = append(list, OfCluster(*r.Cluster)...)
	}
	return list
}

// deriveReplaced finds the rebuilt hosts that a daemon of release 0.7 or older does not list.
func deriveReplaced(r api.Report, listed []problem.Problem) []problem.Problem {
	if slices.ContainsFunc(listed, func(p problem.Problem) bool { return p.Code == problem.PeerReplaced }) {
		return nil
	}

	list := diagnose.ReplacedPeers(r.Router, r.IPAM)
	for i := range list {
		list[i].Remedy = Terms.Reword(list[i].Remedy)
	}
	return list
}

func deriveConflicts(r api.Report) (list []problem.Problem) {
	for _, c := range r.Conflicts {
		p := diagnose.Conflict(diagnose.ConflictCodes()[c.Kind], c.Subject, c.Owners[0], c.Owners[1])
		p.Remedy = c.Remedy
		list = append(list, p)
	}
	if r.Conflicts != nil || r.IPAM == nil {
		return list
	}
	// The oldest daemons do not report conflicts, so only the local half of a conflict is known.
	for _, f := range r.IPAM.Faults {
		list = append(list, problem.RingConflict.New(r.IPAM.Range, "the address ring of peer %s is ignored: %s", f.Peer, f.Reason))
	}
	for _, s := range r.IPAM.Strays {
		if s.Denied {
			list = append(list, problem.AddressConflict.New(s.Addr.String(), "%s must be restarted: another container has its address %v, too", s.Owner, s.Addr))
		}
	}
	for _, h := range r.IPAM.Lost {
		list = append(list, problem.AddressConflict.New(h.Addr.Addr().String(), "%s must be restarted: its address %v belongs to another host now", h.Owner, h.Addr))
	}
	return list
}

// Conflicts returns the problems that have two owners, in the form of [api.Report.Conflicts]. It never returns nil.
func Conflicts(list []problem.Problem) []api.Conflict {
	conflicts := []api.Conflict{}
	for _, p := range list {
		if p.Owners != [2]string{} {
			conflicts = append(conflicts, api.Conflict{Kind: diagnose.ConflictKind(p.Code), Subject: p.Subject, Owners: p.Owners, Remedy: p.Remedy})
		}
	}
	return conflicts
}

// Texts returns the text of each problem.
func Texts(list []problem.Problem) (texts []string) {
	for _, p := range list {
		texts = append(texts, p.Text)
	}
	return texts
}

// maxPerCode limits how many problems with one code a summary shows. When two address rings merge, every
// container of a host can have a conflict at once.
const maxPerCode = 32

// Abridge returns the first problems of each code. Where it omits problems, it adds a line that says so.
func Abridge(all []problem.Problem) (list []problem.Problem) {
	counts := map[problem.Code]int{}
	for _, p := range all {
		if counts[p.Code]++; counts[p.Code] <= maxPerCode {
			list = append(list, p)
		} else if counts[p.Code] == maxPerCode+1 {
			list = append(list, problem.Problem{
				Code: p.Code, Warning: p.Warning, Text: "there are more problems with the code " + string(p.Code),
				Remedy: "'weaver status problems' lists them all",
			})
		}
	}
	return list
}
