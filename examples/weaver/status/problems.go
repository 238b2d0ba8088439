package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
)

// outdated returns what to do after an upgrade, "" if there was none.
func outdated(r api.Report) string {
	if !r.Outdated {
		return ""
	}
	return "the program was upgraded or replaced, but the old version is still running; restart the daemon (systemctl restart weaver, or weave daemon restart)"
}

// Problems returns one line for everything that is broken or differs from the configuration. The
// list is empty on a healthy host.
func Problems(r api.Report) (list []string) {
	add := func(texts ...string) {
		for _, text := range texts {
			if text = OneLine(text); text != "" && !slices.Contains(list, text) {
				list = append(list, text)
			}
		}
	}
	add(outdated(r))
	add(conflictLines(r)...)
	for _, gap := range r.Gaps {
		if gap.Mistake {
			add(gap.Text)
		}
	}
	add(r.Router.Problems...)
	for _, c := range r.Router.Clones {
		add(c.Reason)
	}
	for _, t := range r.Router.Targets {
		if isMissing(r.Router, t) {
			add(fmt.Sprintf("peer %s: %s", t.Address, t.Reason))
		}
	}
	add(r.Switch.Problem, r.Bridge.Trouble)
	add(r.Bridge.Faults...)
	add(r.Bridge.Firewall.Trouble...)
	if len(r.Bridge.Missing) > 0 {
		add("container interfaces are missing: " + strings.Join(missingNames(r), ", "))
	}
	if r.Datapath != nil && (!r.Datapath.Running || r.Datapath.Problem != "") {
		add("datapath: " + cmp.Or(r.Datapath.Problem, "not running"))
	}
	if r.Encryption != nil {
		add(r.Encryption.Error)
	}
	if r.IPAM != nil {
		add(allocationProblem(r.IPAM), r.IPAM.StoreError)
	}
	if r.IPAM != nil && r.Conflicts == nil { // newer daemons report these as conflicts
		for _, f := range r.IPAM.Faults {
			add(fmt.Sprintf("the address ring of peer %s is ignored: %s", f.Peer, f.Reason))
		}
		for _, s := range r.IPAM.Strays {
			if s.Denied {
				add(fmt.Sprintf("%s must be restarted, or detached and attached again: another container has its address %v, too", s.Owner, s.Addr))
			}
		}
		for _, h := range r.IPAM.Lost {
			add(fmt.Sprintf("%s must be restarted: its address %v belongs to another host now", h.Owner, h.Addr))
		}
	}
	for _, p := range r.Problems {
		if !p.Warning && p.Code != problem.RouteDown {
			add(p.Text)
		}
	}
	add(outdatedAddresses(r.IPv6)...)
	add(networkProblems(r)...)
	add(routeProblems(r)...)
	if r.Policies != nil {
		add(r.Policies.Faults...)
		add(r.Policies.Problems...)
	}
	if r.Flows != nil {
		add(flowProblems(r.Flows)...)
	}
	if r.Cluster != nil {
		add(r.Cluster.Problems...)
	}
	return list
}

// missingNames returns the attachments whose interface is missing, with pods as "namespace/name".
func missingNames(r api.Report) []string {
	names := slices.Clone(r.Bridge.Missing)
	for _, att := range r.Attachments {
		if i := slices.Index(names, att.ID); i >= 0 && att.Pod != nil {
			names[i] = att.Pod.String()
		}
	}
	return names
}

// allocationProblem returns the reason why addresses cannot be allocated, unless the reason is a
// normal phase that no request is waiting on. The address ring is created on demand by the first
// allocation, and the hold-down after a start ends by itself.
func allocationProblem(s *ipam.Status) string {
	waiting := len(s.PendingAllocates)+len(s.PendingClaims) > 0 || s.Paxos != nil && s.Paxos.KnownNodes < s.Paxos.Quorum
	noRing := len(s.Entries) == 0 && !s.Released && !s.DuplicateName
	switch {
	case !waiting && (noRing || s.HoldDown):
		return ""
	case noRing && s.Paxos != nil:
		return s.NotGiving + ": " + s.State
	}
	return s.NotGiving
}
