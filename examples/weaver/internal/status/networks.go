package status

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// Networks returns a table of the named networks, followed by their problems.
func Networks(r api.Report) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tID\tSUBNETS\tATTACHED HERE\tSTATE")
	if r.Networks != nil {
		for _, n := range r.Networks.Networks {
			subnets, attached, state := n.Subnet.String(), 0, "ok"
			if n.Subnet6.IsValid() {
				subnets += "," + n.Subnet6.String()
			}
			for _, att := range match.Workloads(r) {
				if att.NetworkID == n.ID {
					attached++
				}
			}
			if slices.Contains(r.Networks.Doubtful, n) {
				state = "in doubt"
			}
			if slices.Contains(r.Networks.Yielded, n) {
				state = "duplicate"
			}
			if slices.ContainsFunc(r.Networks.Conflicts, func(pair [2]network.Network) bool { return pair[0] == n || pair[1] == n }) {
				state = "conflict"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", OneLine(n.Name), OneLine(n.ID), subnets, attached, state)
		}
	}
	_ = w.Flush() // a strings.Builder does not fail
	for _, text := range networkProblems(r) {
		fmt.Fprintln(&b, "WARNING:", OneLine(text))
	}
	return b.String()
}

func networkSummary(r api.Report) string {
	var names []string
	for _, n := range r.Networks.Networks {
		names = append(names, fmt.Sprintf("%s (%s)", n.Name, n.Subnet))
	}
	isolation := "enforced on all hosts"
	if n := len(r.Networks.Unenforced); n > 0 {
		isolation = fmt.Sprintf("not enforced on %d of %d hosts", n, len(r.Router.Peers))
	}
	return field("Service", "networks") + field("Networks", strings.Join(names, ", ")) + field("Isolation", isolation) + trouble(networkProblems(r)...)
}

func serviceSummary(r api.Report) string {
	text := field("Service", "balancer")
	for _, s := range r.Services {
		line := fmt.Sprintf("%s at %s -> %s", s.Name, listOrNone(s.Addrs), listOrNone(s.Backends))
		if len(s.Standby) > 0 {
			line += "; standby: " + listOrNone(s.Standby)
		}
		text += field("Name", line)
	}
	return text
}

// networkProblems describes the problems of named networks.
func networkProblems(r api.Report) (list []string) {
	for _, p := range problems.Of(r) {
		switch p.Code {
		case problem.NetworkConflict, problem.NetworkDuplicate, problem.NetworkInDoubt, problem.NetworkLost, problem.NetworkUnenforced:
			list = append(list, p.String())
		}
	}
	return list
}
