package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
)

// SummaryQuery selects what [Summary] needs.
var SummaryQuery = api.Query{
	Bridge: true, Peers: true, Allocators: true, Networks: true, Routes: true, Problems: true,
	Attachments: true, Services: true,
}

// maxListed is the number of networks, of routes and of services that the summary lists.
const maxListed = 20

// abridge returns the items that the summary lists, and a line that says where to find the remaining items.
func abridge[T any](all []T, command string) (listed []T, more string) {
	if len(all) <= maxListed {
		return all, ""
	}
	return all[:maxListed], field("More", fmt.Sprintf("%d; `weaver %s` lists all", len(all)-maxListed, command))
}

// Summary returns the status summary, in the format of Weave Net: section 8.1 of docs/protocol/weavenet-http-api.md.
func Summary(r api.Report) string {
	blocks := []string{field("Version", r.Version), routerSummary(r)}
	if r.IPAM != nil {
		blocks = append(blocks, field("Service", "ipam")+field("Status", r.IPAM.State)+
			field("Range", r.IPAM.Range)+field("DefaultSubnet", r.IPAM.DefaultSubnet)+ipamTroubles(r.IPAM))
	}
	if r.IPv6 != nil || r.IPv6Off != "" {
		blocks = append(blocks, ipv6Summary(r))
	}
	if r.Networks != nil {
		blocks = append(blocks, networkSummary(r))
	}
	if len(r.Routes) > 0 {
		blocks = append(blocks, routeSummary(r))
	}
	if len(r.Services) > 0 {
		blocks = append(blocks, serviceSummary(r))
	}
	if r.DNS != nil {
		blocks = append(blocks, field("Service", "dns")+field("Domain", r.DNS.Domain)+field("Address", r.DNS.Address)+
			field("Upstream", listOrNone(r.DNS.Upstreams))+
			field("TTL", int(r.DNS.TTL/time.Second))+field("Entries", r.DNS.Table.Live)+deniedSummary(r.DNS.Server))
	}
	blocks = append(blocks, bridgeSummary(r))
	if r.Datapath != nil {
		blocks = append(blocks, datapathSummary(r))
	}
	if c := r.Cluster; c != nil {
		state := "running"
		if len(c.Problems) > 0 {
			state = "degraded"
		}
		blocks = append(blocks, field("Service", "kubernetes")+field("Status", state)+trouble(c.Problems...)+trouble(c.Warnings...))
	}
	if r.Policies != nil {
		p := r.Policies
		state := "enforced"
		switch {
		case !p.Synced && len(p.Faults) > 0:
			state = "not in effect, so no pod can start"
		case !p.Synced:
			state = "waiting for the state of the cluster"
		case len(p.Faults) > 0:
			state = "not enforced completely"
		case p.Rejected > 0:
			state = "not in effect as written"
		case hasProblem(r, problems.PolicyUnused.Code):
			state = "loaded, but no container is covered"
		}
		blocks = append(blocks, field("Service", "network policies")+field("Status", state)+field("IsolatedPods", p.Isolated)+
			trouble(p.Faults...)+trouble(p.Problems...))
	}
	if r.Flows != nil {
		blocks = append(blocks, flowSummary(r.Flows))
	}
	blocks[0] += otherProblems(r, strings.Join(blocks, ""))
	return strings.Join(blocks, "\n")
}

func routerSummary(r api.Report) string {
	m := r.Router
	states := map[string]int{}
	for _, c := range m.Connections {
		states[c.State]++
	}
	for _, t := range m.Targets {
		if state, ok := targetState(t); ok {
			states[state]++
		}
	}
	return field("Service", "router") +
		field("Protocol", protocols(m)) +
		field("Name", named(m.Name, m.Nickname)) +
		field("Encryption", enabled(m.Encryption)) +
		field("PeerDiscovery", enabled(m.Discovery)) +
		field("Targets", len(r.Targets)) +
		field("Connections", countStates(states)) +
		field("Peers", countPeers(m)) +
		field("TrustedSubnets", listOrNone(m.TrustedSubnets)) +
		absentSummary(r)
}

func bridgeSummary(r api.Report) string {
	b := r.Bridge
	port := b.Port
	if b.PortNote != "" {
		port += " (forwarding in user space; 'weaver check' says why)"
	}
	return field("Service", "bridge") + field("Bridge", b.Name) + field("Mode", b.Mode) + field("MTU", b.MTU) + field("Port", port) +
		field("Addresses", listOrNone(b.Addresses)) + field("Attached", attachedSummary(r)) + trouble(append(b.Faults, b.Trouble)...) + firewallSummary(r)
}

// attachedSummary returns the number of workloads, and the IDs of those whose interface no longer exists.
func attachedSummary(r api.Report) string {
	n, missing := len(match.Workloads(r)), missingNames(r)
	if len(missing) == 0 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d (interface is gone: %s)", n, strings.Join(missing, ", "))
}

// blamesRules reports whether a problem says that the rules of another program may drop traffic.
func blamesRules(p problem.Problem) bool {
	subject := problems.FirewallSubject(p)
	return subject.DropsTraffic() || subject == traffic.SubjectUndecided
}

func firewallSummary(r api.Report) (text string) {
	f := r.Bridge.Firewall
	if len(f.Exposed) > 0 {
		text = field("Exposed", listOrNone(f.Exposed)) + field("Masquerade", enabled(f.Masquerade))
	}
	if len(f.Exposed) > 0 || slices.ContainsFunc(r.Attachments, isHostInterface) {
		text += field("Forwarding", forwardsFor(f))
	}
	if len(f.Trouble) == 0 && !slices.ContainsFunc(problems.Of(r), blamesRules) {
		text += field("Firewall", "open for the overlay")
	}
	for _, t := range f.Trouble {
		text += field("Firewall", t)
	}
	for _, t := range f.Warnings {
		text += field("Warning", t)
	}
	return text
}

// deniedSummary returns a line with the number of refused queries, "" if there were none.
func deniedSummary(s dnsserver.Status) (lines string) {
	if s.Denied > s.Restricted {
		lines += field("Refused", fmt.Sprintf("%d questions from other machines; --dns-allow admits their subnets", s.Denied-s.Restricted))
	}
	if s.Restricted > 0 {
		lines += field("Denied", fmt.Sprintf("%d questions for names that allow-to lists lack; the log and \"weaver flows --denied\" show them", s.Restricted))
	}
	return lines
}

// trouble returns a line for each text that is not empty.
func trouble(texts ...string) (lines string) {
	for _, text := range texts {
		if text != "" {
			lines += field("Trouble", text)
		}
	}
	return lines
}

func datapathSummary(r api.Report) string {
	d := r.Datapath
	state := "running"
	if !d.Running || d.Problem != "" {
		state = cmp.Or(d.Problem, "starting")
	}
	name := d.Name
	if d.Bridge != "" {
		name = "VXLAN on bridge " + d.Bridge
	}
	flows := 0
	for _, n := range d.Flows {
		flows += n
	}
	text := field("Service", "datapath") + field("Datapath", name) + field("Status", state) + field("Ports", len(d.Ports)) +
		field("Links", d.Links) + field("Flows", flows) + field("Misses", d.Counts["misses"])
	if s := r.Shortcut; s != nil && s.Active {
		text += field("Shortcut", "in use")
	} else if s != nil {
		text += field("Shortcut", "not in use: "+OneLine(s.Reason))
	}
	if e := r.Encryption; e != nil {
		text += field("Encryption", cmp.Or(e.Error, fmt.Sprintf("%d tunnels", len(e.Tunnels))))
	}
	return text
}

func protocols(m mesh.Status) string {
	if m.MinProtocol == m.MaxProtocol {
		return fmt.Sprintf("weave %d", m.MaxProtocol)
	}
	return fmt.Sprintf("weave %d..%d", m.MinProtocol, m.MaxProtocol)
}

// countStates returns the number of connections, in total and by state.
func countStates(states map[string]int) string {
	var total int
	var parts []string
	for _, s := range []string{"established", "relayed", "tcp", "unreachable", "pending", "retrying", "failed", "connecting", "waiting"} {
		if n := states[s]; n > 0 {
			total += n
			parts = append(parts, fmt.Sprintf("%d %s", n, s))
		}
	}
	if total == 0 {
		return "0"
	}
	return fmt.Sprintf("%d (%s)", total, strings.Join(parts, ", "))
}

func countPeers(m mesh.Status) string {
	var established, pending int
	for _, p := range m.Peers {
		for _, c := range p.Connections {
			if c.Established || p.Leaf { // a leaf does not announce its standby connection as established
				established++
			} else {
				pending++
			}
		}
	}
	switch {
	case established+pending == 0:
		return fmt.Sprint(len(m.Peers))
	case pending == 0:
		return fmt.Sprintf("%d (with %d established connections)", len(m.Peers), established)
	default:
		return fmt.Sprintf("%d (with %d established, %d pending connections)", len(m.Peers), established, pending)
	}
}
