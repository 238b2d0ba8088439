// Package policyacl translates between package policy and the rule engine. The types of package policy are released
// API, so they cannot be the engine's own types.
package policyacl

import (
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Update returns an update in the engine's terms.
func Update(u policy.Update) acl.Update {
	subject := func(s policy.Subject) acl.Subject {
		return acl.Subject{Addr: s.Addr, Direction: acl.Direction(s.Direction), Chain: s.Chain, ToNode: s.ToNode}
	}
	member := func(m policy.Member) acl.Member {
		return acl.Member{Addr: m.Addr, Grouping: acl.Grouping(m.Grouping), Class: m.Class}
	}
	entry := func(e policy.Entry) acl.Entry {
		return acl.Entry{Chain: e.Chain, Class: e.Class, Ports: convertPorts(e.Ports)}
	}
	return acl.Update{
		Reset:           u.Reset,
		RemovedSubjects: convertAll(u.RemovedSubjects, subject), AddedSubjects: convertAll(u.AddedSubjects, subject),
		RemovedMembers: convertAll(u.RemovedMembers, member), AddedMembers: convertAll(u.AddedMembers, member),
		RemovedChains: convertAll(u.RemovedChains, convertChain), AddedChains: convertAll(u.AddedChains, convertChain),
		AddedEntries: convertAll(u.AddedEntries, entry),
	}
}

func convertChain(c policy.Chain) acl.Chain {
	block := func(b policy.Block) acl.Block {
		return acl.Block{First: b.First, Last: b.Last, Ports: convertPorts(b.Ports)}
	}
	step := func(s policy.Step) acl.Step {
		return acl.Step{Match: convertChain(s.Match), Action: acl.Action(s.Action)}
	}
	return acl.Chain{
		ID: c.ID, Direction: acl.Direction(c.Direction), Blocks: convertAll(c.Blocks, block), Groupings: c.Groupings,
		Tier: c.Tier, Next: c.Next, Both: c.Both, Steps: convertAll(c.Steps, step), IPv6: c.IPv6,
		Shared: c.Shared, FirstPort: c.FirstPort, LastPort: c.LastPort,
	}
}

func convertPorts(p policy.PortRange) acl.PortRange {
	return acl.PortRange{Protocol: allow.Protocol(p.Protocol), First: p.First, Last: p.Last}
}

func convertAll[From, To any](list []From, convert func(From) To) []To {
	converted := make([]To, len(list))
	for i, x := range list {
		converted[i] = convert(x)
	}
	return converted
}

// Connection returns a connection in the terms of package policy.
func Connection(c allow.Connection) policy.Connection {
	return policy.Connection{Source: c.Source, Destination: c.Destination, Protocol: policy.Protocol(c.Protocol), Port: c.Port}
}
