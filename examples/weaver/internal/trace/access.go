package trace

import (
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/allow"
)

// decide evaluates the access rules of this host for the packet of a trace.
func (a *Agent) decide(r watchRequest) allow.Decision {
	if a.Decide == nil {
		return allow.Decision{}
	}
	return a.Decide(allow.Connection{Source: r.From.Addr, Destination: r.To.Addr, Protocol: allow.Protocol(r.Number), Port: r.Port})
}

// explainList adds a point if the container at one end has access rules for the packet's direction.
func (a *Agent) explainList(e *explanation, r watchRequest, att api.Attachment, inbound bool) {
	name, list := "allow-to", att.AllowTo
	if inbound {
		name, list = "allow-from", att.AllowFrom
	}
	if list == "" {
		return
	}
	switch d := a.decide(r); {
	case !d.Denied:
		e.add(Point{Kind: Policy, Name: name, Text: d.Reason})
	case d.Inbound == inbound: // otherwise both ends are on this host, and the other end's list denies the packet
		e.add(Point{Kind: Policy, Name: name, Text: d.Reason, Fault: d.Reason})
	}
}
