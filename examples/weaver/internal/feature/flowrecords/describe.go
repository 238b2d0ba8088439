package flowrecords

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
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
	d.Export = d.Source.Local || !source.Exports
	if f.enforcer == nil {
		return d
	}
	f.enforcer.View(func(s *policy.State) {
		describePod(s, r.Source.Addr, &d.Source)
		node := describePod(s, r.Destination.Addr, &d.Destination)
		d.FromNode = d.FromNode || slices.Contains(node, r.Source.Addr)
		if d.FromNode || destination.IsHost && source.peer == destination.peer {
			return // this traffic is not forwarded, so no policy applies
		}
		c := policy.Connection{Source: r.Source.Addr, Destination: r.Destination.Addr, Protocol: policy.Protocol(r.Protocol), Port: r.Destination.Port}
		ends := policy.Decide(s, c).Ends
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

// allowingRule ignores a verdict of Deny: the kernel's log is the only evidence of a denial.
func allowingRule(j policy.Judgement) flowlog.Rule {
	if j.Verdict != policy.Allow {
		return flowlog.Rule{}
	}
	return flowlog.Rule{Policy: j.Policy.String(), Number: j.Rule + 1}
}

// recordDenial records a dropped packet, for which conntrack keeps no entry.
func (f *Feature) recordDenial(d enforce.Denied) error {
	packet := flowlog.Counters{Packets: 1, Bytes: uint64(d.Length)}
	u := flowlog.Update{SentDelta: packet, Record: flowlog.Record{
		Protocol: uint8(d.Protocol), Start: d.Time, End: d.Time, Sent: packet,
		Source: flowlog.Endpoint{Addr: d.Source, Port: d.SourcePort}, Destination: flowlog.Endpoint{Addr: d.Destination, Port: d.Port},
	}}
	var policies []string
	for _, name := range d.Decision.Ends[d.Direction].Isolating {
		policies = append(policies, name.String())
	}
	if f.store.Deny(&u, d.Direction.String(), policies); f.exporter != nil {
		f.exporter.Export(u)
	}
	return nil
}

// existingRules returns zero counters for each rule of each policy, and for each policy's denials.
func (f *Feature) existingRules() (list []api.RuleStats) {
	if f.enforcer == nil {
		return nil
	}
	f.enforcer.View(func(s *policy.State) {
		for _, p := range s.Policies() {
			for dir, isolates := range p.Isolate {
				for rule := 0; isolates && rule <= len(p.Rules[dir]); rule++ {
					list = append(list, api.RuleStats{Policy: p.String(), Direction: policy.Direction(dir).String(), Rule: rule})
				}
			}
		}
	})
	return list
}
