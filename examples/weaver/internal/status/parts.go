package status

import (
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// A Part is a part of the status.
type Part struct {
	Query api.Query // selects what Text needs
	Text  func(api.Report) string
}

// Parts has the part for each argument of `weave status`. The layouts are specified in section 8.2 of
// docs/protocol/weavenet-http-api.md, except for "paths", "problems" and "services", which Weave Net does not have.
var Parts = map[string]Part{
	"targets":     {api.Query{Connections: true}, targetsText},
	"connections": {api.Query{Peers: true}, connectionsText},
	"paths":       {api.Query{Peers: true}, pathsText},
	"peers":       {api.Query{Peers: true}, peersText},
	"dns":         {api.Query{Names: true}, dnsText},
	"ipam":        {api.Query{Allocators: true}, ipamText},
	"problems":    {api.Query{Problems: true}, problemsText},
	"services":    {api.Query{Services: true}, servicesText},
}

func peersText(r api.Report) string { return peerLines(r, true) }

// peerLines lists the peers with their connections. With leaves, it marks the leaves and their standby connections.
func peerLines(r api.Report, leaves bool) string {
	var b strings.Builder
	for _, p := range r.Router.Peers {
		title, notEstablished := named(p.Name, p.Nickname), "pending"
		if leaves && p.Leaf {
			title, notEstablished = title+" leaf", "standby"
		}
		fmt.Fprintln(&b, title)

		for _, c := range p.Connections {
			state := notEstablished
			if c.Established {
				state = "established"
			}
			fmt.Fprintf(&b, "   %s %-21s %-37s %s\n", arrow(c.Outbound), escape.Line(c.Address), named(c.Name, c.Nickname), state)
		}
	}
	return b.String()
}

func dnsText(r api.Report) string {
	if r.DNS == nil {
		return "the DNS server is disabled\n"
	}
	var b strings.Builder
	for _, e := range r.DNS.Entries {
		if e.Live() {
			name := strings.TrimSuffix(e.Hostname, "."+r.DNS.Domain)
			fmt.Fprintf(&b, "%-12s %-15s %12.12s %s\n", escape.Line(name), e.Addr, escape.Line(e.Owner), e.Origin)
		}
	}
	return b.String()
}
