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
		attached := Attached(r)
		for _, n := range r.Networks.Networks {
			subnets, state := n.Subnet.String(), "ok"
			if n.Subnet6.IsValid() {
				subnets += "," + n.Subnet6.String()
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
			fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", OneLine(n.Name), OneLine(n.ID), subnets, attached[n.ID], state)
		}
	}
	_ = w.Flush() // a strings.Builder does not fail
	for _, text := range networkProblems(r) {
		fmt.Fprintln(&b, "WARNING:", OneLine(text))
	}
	return b.String()
}

// Attached returns the number of this host's workloads in each named network, by the network's ID.
func Attached(r api.Report) map[string]int {
	counts := map[string]int{}
	for _, att := range match.Workloads(r) {
		counts[att.NetworkID]++
	}
	return counts
}

func networkSummary(r api.Report) string {
	var names []string
	listed, more := abridge(r.Networks.Networks, "network list")
	for _, n := range listed {
		names = append(names, fmt.Sprintf("%s (%s)", n.Name, n.Subnet))
	}
	isolation := "enforced on all hosts"
	if n := len(r.Networks.Unenforced); n > 0 {
		isolation = fmt.Sprintf("not enforced on %d of %d hosts", n, len(r.Router.Peers))
	}
	return field("Service", "networks") + field("Networks", strings.Join(names, ", ")) + more + field("Isolation", isolation) + trouble(networkProblems(r)...)
}

func serviceSummary(r api.Report) string {
	text := field("Service", "balancer")
	listed, more := abridge(r.Services, "status services")
	for _, s := range listed {
		text += field("Name", describeService(s))
	}
	return text + more
}

// servicesText returns a line for each service.
func servicesText(r api.Report) string {
	var b strings.Builder
	for _, s := range r.Services {
		fmt.Fprintln(&b, OneLine(describeService(s)))
	}
	return b.String()
}

func describeService(s network.Service) string {
	line := fmt.Sprintf("%s at %s -> %s", s.Name, listOrNone(s.Addrs), listOrNone(s.Backends))
	if len(s.Standby) > 0 {
		line += "; standby: " + listOrNone(s.Standby)
	}
	return line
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
