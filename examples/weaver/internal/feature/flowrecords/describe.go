package flowrecords

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/flowlog"
)

// describe looks up the names and the policy rules for a connection.
func (f *Feature) describe(r *flowlog.Record) flows.Description {
	self := f.directory.self
	source, destination := f.directory.lookup(r.Source.Addr), f.directory.lookup(r.Destination.Addr)
	translatedHere := f.directory.lookup(r.SourceNAT.Addr()).peer == self
	d := flows.Description{
		Source:      flows.End{Identity: source.Identity, Local: source.peer == self || translatedHere},
		Destination: flows.End{Identity: destination.Identity, Local: destination.peer == self},
		Service:     f.services.name(r.Service.Addr),
		FromNode:    source.IsHost && source.peer == destination.peer,
	}
	if d.Service == "" { // the client has translated the address, so we see only the backend
		s, _ := f.core.Networks().ServiceOf(r.Destination.Addr)
		d.Service = s.Name
	}
	d.Export = d.Source.Local || !source.Exports
	if f.enforcer == nil {
		return d
	}
	f.enforcer.View(func(s *policy.State) {
		describePod(s, r.Source.Addr, &d.Source)
		node := describePod(s, r.Destination.Addr, &d.Destination)
		d.FromNode = d.FromNode || slices.Contains(node, r.Source.Addr)
		c := policy.Connection{Source: r.Source.Addr, Destination: r.Destination.Addr, Protocol: policy.Protocol(r.Protocol), Port: r.Destination.Port}
		describeNode(s, c.Source, c.Protocol, 0, &d.Source)
		describeNode(s, c.Destination, c.Protocol, c.Port, &d.Destination)
		ends := policy.Decide(s, c).Ends
		if d.FromNode || destination.IsHost && source.peer == destination.peer && ends[policy.Egress].Tier == "" {
			return // this traffic is not forwarded, so the policies of namespaces do not apply
		}
		if translatedHere && !d.Destination.Local { // the destination's host sees the translated source
			c.Source = r.SourceNAT.Addr()
			ends[policy.Ingress] = policy.Decide(s, c).Ends[policy.Ingress]
		}
		d.Source.Rule, d.Destination.Rule = allowingRule(ends[policy.Egress]), allowingRule(ends[policy.Ingress])
	})
	return d
}

// describePod adds what the API server knows about an address, and returns the addresses of the pod's
// node. The directory takes precedence, because the API server lags behind when an address is reused.
func describePod(s *policy.State, addr netip.Addr, end *flows.End) (node []netip.Addr) {
	pod, found := s.PodAt(addr)
	if end.Namespace != "" {
		pod, found = s.Pod(policy.NamespacedName{Namespace: end.Namespace, Name: end.Name})
	} else if end.Host != "" {
		return nil
	}
	if found {
		end.Name, end.Namespace, end.Workload, end.Labels = pod.Name, pod.Namespace, pod.Workload, pod.Labels
	}
	return pod.Node
}

// describeNode names the Kubernetes node that has an address, and the pod in the node's own network
// that declares the port.
func describeNode(s *policy.State, addr netip.Addr, protocol policy.Protocol, port uint16, end *flows.End) {
	if end.Namespace != "" {
		return
	}
	node, found := s.NodeAt(addr)
	if !found {
		return
	}
	end.Host = node.Name
	if port == 0 {
		return
	}
	if pod, found := s.HostPod(node, protocol, port); found {
		end.Name, end.Namespace, end.Workload, end.HostNetwork = pod.Name, pod.Namespace, pod.Workload, true
	}
}

// allowingRule ignores a verdict of Deny: the kernel's log is the only evidence of a denial.
func allowingRule(j policy.Judgement) flowlog.Rule {
	if j.Verdict != policy.Allow {
		return flowlog.Rule{}
	}
	return decidingRule(j, policy.ActionAccept)
}

func decidingRule(j policy.Judgement, action policy.Action) flowlog.Rule {
	r := flowlog.Rule{Policy: j.Policy.String(), Number: j.Rule + 1}
	if j.Tier != "" {
		r.Name, r.Action = j.RuleName, string(action)
	}
	return r
}

// recordDenial records a packet that a network policy has dropped.
func (f *Feature) recordDenial(d enforce.Denied) error {
	var rules []flowlog.Rule
	j := d.Decision.Ends[d.Direction]
	for _, name := range j.Isolating {
		rules = append(rules, flowlog.Rule{Policy: name.String()})
	}
	if j.Verdict == policy.Deny && j.Tier != "" {
		rules = append(rules, decidingRule(j, policy.ActionDeny))
	}
	f.recordDrop(flowlog.Record{
		Protocol: uint8(d.Protocol), Start: d.Time,
		Source: flowlog.Endpoint{Addr: d.Source, Port: d.SourcePort}, Destination: flowlog.Endpoint{Addr: d.Destination, Port: d.Port},
	}, uint64(d.Length), d.Direction.String(), rules)
	return nil
}

// recordListDenial records a packet or a name that a container's access rules have denied.
func (f *Feature) recordListDenial(d allow.Denial) {
	direction, list := flows.Egress, flows.AllowTo
	if d.Inbound {
		direction, list = flows.Ingress, flows.AllowFrom
	}
	f.recordDrop(flowlog.Record{
		Protocol: uint8(d.Protocol), Start: time.Now(), DeniedName: shortName(d.Name),
		Source: flowlog.Endpoint{Addr: d.Source, Port: d.SourcePort}, Destination: flowlog.Endpoint{Addr: d.Destination, Port: d.Port},
	}, uint64(d.Length), direction, []flowlog.Rule{{Policy: list}})
}

// shortName cuts the start off a name that its escape sequences have made longer than any host name. A workload could
// otherwise make the responses with its records too large for the mesh.
func shortName(name string) string {
	const maxName, ellipsis = 253, "..."
	if len(name) <= maxName {
		return name
	}
	return ellipsis + name[len(name)-maxName+len(ellipsis):]
}

// recordDrop records a dropped packet of the given size, for which conntrack keeps no entry.
func (f *Feature) recordDrop(r flowlog.Record, bytes uint64, direction string, rules []flowlog.Rule) {
	r.End, r.Sent = r.Start, flowlog.Counters{Packets: 1, Bytes: bytes}
	u := flowlog.Update{Record: r, SentDelta: r.Sent}
	f.store.Deny(&u, direction, rules)
	if f.exporter != nil {
		f.exporter.Export(u)
	}
}

// existingRules returns zero counters for each rule of each policy, for each policy's denials, and for the
// denials of access rules.
func (f *Feature) existingRules() []api.RuleStats {
	list := []api.RuleStats{{Policy: flows.AllowFrom, Direction: flows.Ingress}, {Policy: flows.AllowTo, Direction: flows.Egress}}
	if f.enforcer == nil {
		return list
	}
	f.enforcer.View(func(s *policy.State) {
		for _, p := range s.Policies() {
			for dir, isolates := range p.Isolate {
				for rule := 0; isolates && rule <= len(p.Rules[dir]); rule++ {
					list = append(list, api.RuleStats{Policy: p.String(), Direction: policy.Direction(dir).String(), Rule: rule})
				}
			}
		}
		for _, p := range s.ClusterPolicies() {
			for dir, rules := range p.Rules {
				for i, r := range rules {
					if r.Action != policy.ActionPass { // its connections count for the rule that decides
						list = append(list, api.RuleStats{
							Policy: p.ID().String(), Direction: policy.Direction(dir).String(), Rule: i + 1, Name: r.Name, Action: string(r.Action),
						})
					}
				}
			}
		}
	})
	return list
}
