package check

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/diagnosis"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
)

// maxSkew is the largest harmless difference of clocks. DNS names are removed by time.
const maxSkew = 10 * time.Second

// queryReport returns the daemon's report, without the firewall problems that have been solved since, and
// without the connections of the leaves that were switched off.
func queryReport(ctx context.Context, c *Config) (api.Report, error) {
	r, err := c.Client.ReportOf(ctx, api.Query{Sections: snapshot.AllSections(), Attachments: true, Services: true})

	// Such a connection takes a minute to time out, and would look like a closed port until then.
	peers := paths.ByPeer(r)
	r.Router.Connections = slices.DeleteFunc(r.Router.Connections, func(c mesh.ConnStatus) bool { return peers[c.Name].Excused() })

	var solved []string
	for _, p := range problems.Of(r) {
		if outdated(p) {
			solved = append(solved, p.Text)
		}
	}
	isSolved := func(text string) bool { return slices.Contains(solved, text) }

	f := &r.Bridge.Firewall
	f.Trouble = slices.DeleteFunc(f.Trouble, isSolved)
	f.Warnings = slices.DeleteFunc(f.Warnings, isSolved)
	r.Problems = slices.DeleteFunc(r.Problems, func(p problem.Problem) bool { return isSolved(p.Text) })
	return r, err
}

func queryNeighbours(ctx context.Context, c *Config) (list []diagnosis.Neighbour, err error) {
	err = c.Client.Call(ctx, http.MethodGet, "/neighbours", nil, &list)
	return list, err
}

// checkReport returns the problems that the daemon reports itself.
func checkReport(_ context.Context, _ *Config, r api.Report) (list []Result) {
	for _, p := range problems.Abridge(problems.Of(r)) {
		result := resultOf(p)
		if subject := problems.FirewallSubject(p); subject != "" {
			if subject.DropsTraffic() {
				continue // checkTraffic sends packets, and evaluates the present rules itself
			}
			// Other problems can quote names from remote hosts, which must never be offered as commands.
			result.Fix = firewallFix(subject, p.Text)
		}
		list = append(list, result)
	}
	return list
}

// resultOf converts a problem of the daemon.
func resultOf(p problem.Problem) Result {
	r := Result{Check: "daemon", State: Failed, Text: status.OneLine(p.Text), Code: p.Code, Remedy: status.OneLine(p.Remedy)}
	if p.Warning {
		r.State = Warning
	}
	switch p.Code {
	case problems.ProtectionMissing.Code, problems.ProtectionWeak.Code, problem.SecurityLowered, problem.PeerLacksPAKE:
		r.Check = "security"
	case problem.FirewallMayBlock, problem.GuardInactive:
		r.Check = "firewall"
	case problem.SubnetShared, problems.DockerMisconfigured.Code:
		r.Check = "networks"
	case problem.RouteUnused, problem.RouteInDoubt, problem.RouteStillClosed, problem.ExitMissing:
		r.Check = "routes"
	case problem.PortNotMapped:
		r.Check = "nat"
	case problems.KubernetesIncomplete.Code:
		r.Check = "kubernetes"
	}
	return r
}

// checkUpstreams queries the name servers to which the daemon forwards.
func checkUpstreams(ctx context.Context, c *Config, r api.Report) []Result {
	if r.DNS == nil || len(r.DNS.Upstreams) == 0 {
		return nil
	}
	return checkServers(ctx, c, r.DNS.Upstreams, r.DNS.Address)
}

// checkRing reports on a cluster that has no address ring yet. That is normal until the first
// container needs an address, provided that enough peers are present to create the ring then.
func checkRing(_ context.Context, _ *Config, r api.Report) []Result {
	if r.IPAM == nil || len(r.IPAM.Entries) > 0 || r.IPAM.Paxos != nil || r.IPAM.Released || len(r.IPAM.PendingAllocates) > 0 {
		return nil
	}
	var size int
	if _, err := fmt.Sscanf(r.IPAM.Bootstrap, "consensus=%d", &size); err == nil && len(r.Router.Peers) <= size/2 {
		return []Result{{Check: "addresses", State: Warning, Text: fmt.Sprintf(
			"creating the address ring takes %d of %d peers, but the cluster has %d; containers will wait for their addresses", size/2+1, size, len(r.Router.Peers))}}
	}
	return []Result{note("addresses", "the address ring will be created when the first container needs an address")}
}

// checkNeighbours compares clocks, versions and MTUs with those of the neighbours.
func checkNeighbours(ctx context.Context, c *Config, r api.Report) (list []Result) {
	neighbours, err := queryNeighbours(ctx, c)
	if err != nil && ctx.Err() != nil {
		return []Result{c.inconclusive("neighbours", "which versions and clocks the neighbours have")}
	} else if err != nil {
		return []Result{{Check: "neighbours", State: Warning, Text: err.Error()}}
	}

	for _, p := range paths.Of(r) {
		if p.Excused() {
			neighbours = slices.DeleteFunc(neighbours, func(n diagnosis.Neighbour) bool { return n.Silent != "" && n.Host == p.Host() })
		}
	}

	// The daemon compares the MTU too, but only if both hosts allocate addresses.
	knowsMTU := slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Code == problem.SettingMismatch && p.Subject == "MTU" })
	for _, n := range neighbours {
		switch {
		case n.MTU > 0 && n.MTU != r.Bridge.MTU && knowsMTU:
		case n.Silent != "":
			list = append(list, Result{Check: "neighbours", State: Warning, Text: fmt.Sprintf("%s %s", n.Host, n.Silent), Inconclusive: true})
		case n.MTU > 0 && n.MTU != r.Bridge.MTU:
			list = append(list, Result{Check: "neighbours", State: Warning, Text: fmt.Sprintf(
				"containers have an MTU of %d on %s and %d here, so large packets can be lost; launch all hosts with the same --mtu", n.MTU, n.Host, r.Bridge.MTU)})
		case n.Ahead.Abs() > maxSkew:
			list = append(list, Result{
				Check: "neighbours", State: Warning, Text: fmt.Sprintf("the clocks of %s and this host differ by %v; enable NTP on both hosts", n.Host, n.Ahead.Abs().Round(time.Second)),
				Fix: "timedatectl set-ntp true",
			})
		case n.Version != r.Version:
			list = append(list, Result{Check: "neighbours", State: OK, Text: fmt.Sprintf("%s runs version %s", n.Host, n.Version)})
		}
	}
	if len(list) == 0 && len(neighbours) > 0 {
		list = append(list, Result{Check: "neighbours", State: OK, Text: fmt.Sprintf("%d checked: same version, clocks in sync", len(neighbours))})
	}
	return list
}
