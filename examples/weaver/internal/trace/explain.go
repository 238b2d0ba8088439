package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// explanation has the points of a host on the path, in the order in which packets pass them.
type explanation struct {
	points   []Point
	devices  [][]string // for each point, where its packets can be captured
	switched int        // index of the point at which the switch in user space forwards packets; -1 if there is none
	next     peer.Name
	sealed   bool // this host encrypts the packet so that relays cannot read it
}

func (e *explanation) add(p Point, devices ...string) {
	p.Sent, p.Answered = never, never
	e.points, e.devices = append(e.points, p), append(e.devices, devices)
}

// explainQuery selects what explain needs. Problems has the missing interfaces and the obstacles in the firewall.
var explainQuery = api.Query{Bridge: true, Peers: true, Allocators: true, Routes: true, Problems: true}

// explain returns how this host handles the packets of a trace. It asks the same functions that decide about them.
func (a *Agent) explain(r watchRequest) *explanation {
	e, report := &explanation{switched: -1}, a.Report(explainQuery)
	self := a.Bus.Self().Name
	connection := policy.Connection{Source: r.From.Addr, Destination: r.To.Addr, Protocol: policy.Protocol(r.Number), Port: r.Port}
	if r.From.Peer == self {
		if att, found := a.attachment(report, r.From.Addr); found {
			e.add(Point{Kind: Container, Name: att.Port, Text: r.From.Name + " sends it", Hint: "its interface is down, or it has no route to " + r.To.Addr.String()}, att.Port)
			a.explainList(e, r, att, false)
		}
		a.explainPolicy(e, connection, policy.Egress)
	}
	between := bridgePorts(report)
	if r.From.Peer != r.To.Peer {
		if r.From.Peer == self && len(between) > 0 {
			e.add(Point{Kind: Bridge, Name: report.Bridge.Name, Hint: firewallHint(report)}, between...)
		}
		a.explainOverlay(e, report, r)
		if r.To.Peer == self && len(between) > 0 {
			e.add(Point{Kind: Bridge, Name: report.Bridge.Name}, between...)
		}
	}
	if r.To.Peer == self {
		if a.explainPeerPorts(e, report, r) || a.explainOffers(e, r) {
			return e
		}
		a.explainPolicy(e, connection, policy.Ingress)
		if att, found := a.attachment(report, r.To.Addr); found {
			a.explainList(e, r, att, true)
			p := Point{Kind: Container, Name: att.Port, Text: r.To.Name + " receives it", Hint: firewallHint(report)}
			if slices.Contains(report.Bridge.Missing, att.ID) {
				p.Fault = "the interface of " + r.To.Name + " no longer exists"
			}
			e.add(p, att.Port)
		} else {
			a.explainGateway(e, report, r)
		}
	}
	return e
}

// explainPolicy adds a point if network policies apply.
func (a *Agent) explainPolicy(e *explanation, c policy.Connection, d policy.Direction) {
	if a.Policies == nil {
		return
	}
	ends := a.Policies.Decide(c).Ends
	if j := ends[policy.Ingress]; ends[d].Verdict != policy.Deny && j.Verdict == policy.Deny && j.Tier != "" {
		d = policy.Ingress // the source's host also enforces the destination's cluster rules
	}
	judgement := ends[d]
	p := Point{Kind: Policy, Name: d.String(), Text: judgement.Describe(d)}
	if judgement.Verdict == policy.Deny {
		p.Fault = judgement.Describe(d)
	}
	e.add(p)
}

// explainOverlay adds the point at which the packet enters or leaves the host by an overlay, and finds the next host.
func (a *Agent) explainOverlay(e *explanation, report api.Report, r watchRequest) {
	e.switched = len(e.points)
	if r.To.Peer == a.Bus.Self().Name {
		e.add(Point{Kind: Overlay, Name: a.describeLink(report, r.Previous).Overlay, Text: "received from " + a.name(r.Previous), Visible: true}, tunnels(report)...)
		return
	}
	p := Point{Kind: Overlay, Visible: !r.Sealed}
	hop, why := a.nextHop(r)
	if r.Sealed {
		why = strings.TrimPrefix(why+"; encrypted from end to end, so not visible here", "; ")
	}
	for _, c := range report.Router.Connections {
		if c.Name == hop && c.Via != 0 { // the switch fails over before the routes change
			state := " is down"
			if c.State == "established" {
				state = " is slower or loses more packets"
			}
			hop, why = c.Via, "relayed, because the direct path to "+a.name(hop)+state
			break
		}
		if c.Name == hop && c.State == "tcp" {
			why = strings.TrimPrefix(why+"; over TCP, because no UDP path works: "+c.Reason, "; ")
		}
	}
	if path := pathTo(report, r.To.Peer); r.From.Peer == a.Bus.Self().Name {
		switch {
		case path.Kind == paths.Direct && !path.Connected && path.OnDemand:
			hop, why = r.To.Peer, "direct path to "+path.Link.Remote.String()
		case path.Kind == paths.Direct && !path.Connected:
			hop, why = r.To.Peer, "direct path through NAT to "+path.Link.Remote.String()
		case path.Relay != 0 && !path.Connected:
			why += "; relayed: " + path.Reason
		}
		// Without a session, the packet itself opens a session, which cannot encrypt it in a kernel tunnel.
		opens := !path.Session && report.Router.Encryption && !strings.HasPrefix(a.describeLink(report, hop).Overlay, "fastdp")
		e.sealed = path.Relay != 0 && (path.EndToEnd || opens)
	}
	switch {
	case r.To.Peer == 0:
		p.Name, p.Fault = "none", fmt.Sprintf("no host has the address %s%s", r.To.Addr, owner(report, r.To.Addr))
	case hop == 0:
		p.Name, p.Fault = "none", fmt.Sprintf("there is no connection to %s: %s", r.To.Host, a.unreachable(report, r.To.Peer))
	default:
		link := a.describeLink(report, hop)
		p.Name, e.next = link.Overlay, hop
		p.Text, p.Fault, p.Hint = describe(link, a.name(hop)), problem(link, r), link.Reason
		if why != "" {
			p.Text += "; " + why
		}
	}
	e.add(p, tunnels(report)...)
}

// owner says why an address that no host reports may not respond: the peer that owns its part of the range is
// unreachable, or a container has added it without permission.
func owner(r api.Report, addr netip.Addr) string {
	if r.IPAM == nil {
		return ""
	}
	of := ipam.BlockOwner(addr)
	for _, e := range r.IPAM.Entries { // in order
		if start, err := netip.ParseAddr(e.Token); err == nil && addr.Is4() && start.Compare(addr) <= 0 {
			of = e.Peer
		}
	}
	for _, p := range r.IPAM.Peers {
		if p.Peer == of && !p.Reachable {
			return fmt.Sprintf("; it is in the range of %s, which is unreachable", cmp.Or(p.Nickname, p.Peer.String()))
		}
	}
	if all, err := netip.ParsePrefix(r.IPAM.Range); err == nil && all.Contains(addr) {
		return "; if a container has added it by itself, the address guard requires --allow-address"
	}
	return ""
}

// nextHop returns the neighbour to which the packet goes, zero if there is none, and why if that is not obvious.
func (a *Agent) nextHop(r watchRequest) (hop peer.Name, why string) {
	f := a.Switch.Forwarder()
	hop, reachable := f.Routes().NextHop(r.To.Peer)
	if !reachable {
		return 0, ""
	}
	if r.To.MAC != (overlay.MAC{}) {
		if at, known := f.Station(r.To.MAC); known && at != r.To.Peer {
			return hop, fmt.Sprintf("its MAC address was last seen at %s", a.name(at))
		} else if !known && r.From.Peer == a.Bus.Self().Name {
			return hop, "flooded because its MAC address was not seen recently"
		}
	}
	if hop != r.To.Peer {
		why = "on the way to " + r.To.Host
	}
	return hop, why
}

func (a *Agent) name(p peer.Name) string {
	m, _ := a.Bus.Member(p)
	return cmp.Or(m.Nickname, p.String())
}

// pathTo returns the path to a peer, or the zero Path if the peer is unknown.
func pathTo(report api.Report, to peer.Name) paths.Path {
	for _, p := range paths.Of(report) {
		if p.Peer == to {
			return p
		}
	}
	return paths.Path{}
}

// describeLink returns the status of the link to a neighbour, or of the direct path of a session.
func (a *Agent) describeLink(report api.Report, to peer.Name) overlay.LinkStatus {
	if p := pathTo(report, to); p.Connected || p.Kind == paths.Direct {
		return p.Link
	}
	return overlay.LinkStatus{Reason: "there is no connection"}
}

func describe(l overlay.LinkStatus, to string) string {
	text := []string{"to " + to, "unencrypted", fmt.Sprintf("MTU %d", l.MTU)}
	if l.Encrypted {
		text[1] = "encrypted"
	}
	if l.RTT > 0 {
		text = append(text, "round trip "+milliseconds(l.RTT.Round(10*time.Microsecond)))
	}
	return strings.Join(text, ", ")
}

// problem returns why a link does not carry the packet, "" if it does.
func problem(l overlay.LinkStatus, r watchRequest) string {
	switch {
	case l.Overlay == "" || !l.Established:
		return "the link to the next host is down: " + cmp.Or(l.Reason, "not established yet")
	case l.MTU > 0 && r.Size > l.MTU:
		return fmt.Sprintf("the packet has %d bytes, but the path MTU is %d", r.Size, l.MTU)
	}
	return ""
}

// unreachable returns why there is no connection to a peer.
func (a *Agent) unreachable(report api.Report, p peer.Name) string {
	for _, ended := range report.Router.Ended {
		if ended.Name == p && ended.Reason != "" {
			return ended.Reason
		}
	}
	for _, t := range report.Router.Targets {
		if t.Reason != "" && t.State != "suspended" { // the reason of a suspended target is from the past
			return t.Address + ": " + t.Reason
		}
	}
	return "the host has left the cluster or is unreachable"
}

// bridgePorts returns the devices between the bridge and the overlays.
func bridgePorts(r api.Report) (list []string) {
	switch {
	case r.Bridge.Mode == "fastdp": // containers are ports of the datapath
	case r.Datapath == nil:
		list = append(list, r.Switch.Port)
	case r.Datapath.Bridge != "": // the tunnels are ports of the bridge
		list = append(tunnels(r), r.Switch.Port)
	default:
		list = datapathPorts(r, "local")
	}
	return list
}

// tunnels returns the devices with the packets of overlays in the kernel, without encapsulation.
func tunnels(r api.Report) []string { return datapathPorts(r, "tunnel") }

func datapathPorts(r api.Report, role string) (list []string) {
	if r.Datapath == nil {
		return nil
	}
	for _, p := range r.Datapath.Ports {
		if p.Role == role {
			list = append(list, p.Name)
		}
	}
	return list
}

func firewallHint(r api.Report) string {
	if len(r.Bridge.Firewall.Trouble) == 0 {
		return "the host's firewall may be dropping it; see `nft list ruleset` and `iptables-legacy -L FORWARD`"
	}
	return strings.Join(r.Bridge.Firewall.Trouble, "; ")
}
