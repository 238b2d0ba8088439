package inspect

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// maxLines limits each list, so that the text fits on a screen.
const maxLines = 10

// String returns the result as text for a terminal.
func (r Result) String() string {
	var p page
	p.field("Container", r.Container)
	p.field("Host", r.Host)
	p.field("Problems", r.Problems...)
	if r.Policies != nil {
		p.field("Policies",
			"ingress: "+cmp.Or(strings.Join(r.Policies.Ingress, ", "), "none"),
			"egress: "+cmp.Or(strings.Join(r.Policies.Egress, ", "), "none"))
	}
	p.field("Routes", texts(r.Routes)...)
	for _, i := range r.Interfaces {
		p.WriteString("\n")
		i.write(&p)
	}
	return p.String()
}

// identity describes the state of a kept workload.
func (i Interface) identity() string {
	text := "kept on this host"
	if i.Movable {
		text = "movable"
	}
	switch {
	case i.Incoming:
		return text + ", incoming"
	case i.Parked:
		return text + ", parked"
	}
	return text
}

func (i Interface) write(p *page) {
	p.field("Interface", fmt.Sprintf("%s, %s, MAC %s, MTU %d, port %s", cmp.Or(i.Interface, "TAP"), i.State, cmp.Or(i.MAC, "unknown"), i.MTU, i.Port))
	if i.TAP {
		owner, dhcp := "the daemon's user", "off"
		if i.Owner != 0 {
			owner = fmt.Sprint("user ", i.Owner)
		}
		if i.DHCP {
			dhcp = "on"
		}
		p.field("Guest", fmt.Sprintf("DHCP %s, queues %d, device owned by %s", dhcp, max(i.Queues, 1), owner))
	}
	if i.Keep {
		p.field("Identity", i.identity())
	}
	p.field("Network", cmp.Or(i.Network, "(default)"))
	p.field("Addresses", texts(i.Addresses)...)
	p.field("Names", i.Names...)
	p.field("Allow from", rules(i.AllowFrom)...)
	p.field("Allow to", rules(i.AllowTo)...)
	switch {
	case i.Router:
		p.field("May send from", "any address, as a router")
	case len(i.AllowAddresses) > 0:
		p.field("May send from", texts(i.AllowAddresses)...)
	}
	if i.Health != "" {
		p.field("Health", string(i.Health))
	}
	for _, s := range i.Services {
		role := "on standby"
		if hasAny(i.Attachment, s.Backends) {
			role = "active"
		}
		p.field("Service", fmt.Sprintf("%s at %s, %s (active backends: %d)", s.Name, strings.Join(texts(s.Addrs), ", "), role, len(s.Backends)))
	}
	p.field("Data path", i.Datapath...)
	p.field("Sent", i.Sent.String())
	p.field("Received", i.Received.String())
}

// rules splits a list of access rules. It returns nothing for an open direction.
func rules(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' })
}

func (c Counter) String() string {
	return fmt.Sprintf("%d packets, %d bytes, %d dropped", c.Packets, c.Bytes, c.Dropped)
}

// String returns the route in the notation of `ip route`.
func (r Route) String() string {
	text := strings.TrimSpace(r.Type + " " + r.Destination)
	if r.Gateway != "" {
		text += " via " + r.Gateway
	}
	if r.Interface != "" {
		text += " dev " + r.Interface
	}
	if r.Table != 0 {
		text += fmt.Sprint(" table ", r.Table)
	}
	if r.Metric != 0 {
		text += fmt.Sprint(" metric ", r.Metric)
	}
	if r.GatewayHost != "" {
		text += " (gateway " + r.GatewayHost + ")"
	}
	return text
}

type page struct{ strings.Builder }

// field writes a label with one line for each value. It writes nothing if there are no values.
func (p *page) field(label string, values ...string) {
	if len(values) > maxLines {
		values = append(values[:maxLines:maxLines], fmt.Sprintf("and %d more; use --json to see all", len(values)-maxLines))
	}
	label += ":"
	for _, value := range values {
		fmt.Fprintf(p, "%10s %s\n", label, escape.Line(value))
		label = ""
	}
}

func texts[T fmt.Stringer](values []T) (list []string) {
	for _, v := range values {
		list = append(list, v.String())
	}
	return list
}
