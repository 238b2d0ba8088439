// Package topology describes the hosts of a cluster with their containers, links and traffic, for
// `weaver top` and the topology page. Each host describes itself with a [Describer], and a
// [Collector] gathers the descriptions.
package topology

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/traffic"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Host describes one host with its containers and links. Rates are in bytes per second.
type Host struct {
	Peer       peer.Name      `json:"peer"`
	Nickname   string         `json:"nickname,omitempty"`
	Leaf       bool           `json:"leaf,omitempty"`
	Version    string         `json:"version,omitempty"`
	Mode       string         `json:"mode,omitempty"`
	MTU        int            `json:"mtu,omitempty"`
	Addresses  []netip.Prefix `json:"addresses,omitempty"` // the host's own addresses on the overlay
	Range      *Range         `json:"range,omitempty"`     // nil if address allocation is disabled
	Containers []Container    `json:"containers,omitempty"`
	Links      []Link         `json:"links,omitempty"`
	Relayed    []Link         `json:"relayed,omitempty"` // peers without a connection whose recent traffic takes a relay
	Talks      []traffic.Talk `json:"talks,omitempty"`
	Groups     []string       `json:"groups,omitempty"` // multicast groups joined on this host
	Problems   []string       `json:"problems,omitempty"`
	// Silent is the reason why the host did not describe itself. Links then contains only what
	// other peers know.
	Silent string `json:"silent,omitempty"`
}

// Range describes a host's share of the address range.
type Range struct {
	All   string `json:"all"`   // the whole range in CIDR notation
	Size  uint64 `json:"size"`  // number of addresses in the range
	Owned uint64 `json:"owned"` // number of addresses that this host owns
	Used  int    `json:"used"`  // number of addresses that its containers use
}

// Container is an interface on the overlay in a network namespace.
type Container struct {
	ID        string         `json:"id"`
	Names     []string       `json:"names,omitempty"`
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	traffic.Rate
	Network string `json:"network,omitempty"` // empty in the default network
}

// Link is the data path to a neighbour, or to a peer behind NAT with recent traffic.
type Link struct {
	Peer      peer.Name `json:"peer"`
	Nickname  string    `json:"nickname,omitempty"`
	Overlay   string    `json:"overlay,omitempty"`
	Encrypted bool      `json:"encrypted,omitempty"`
	Works     bool      `json:"works,omitempty"`
	MTU       int       `json:"mtu,omitempty"`
	RTT       float64   `json:"rtt,omitempty"`  // of the path that frames take, in ms
	Loss      float64   `json:"loss,omitempty"` // of its probes, or of the datagrams from the neighbour if that is higher, in percent
	Reason    string    `json:"reason,omitempty"`
	Detour    string    `json:"detour,omitempty"` // "unreachable", "relayed via HOST" or "over TCP" if frames do not take the direct path
	Why       string    `json:"why,omitempty"`    // why frames take this path
	traffic.Rate
}

// Describer describes this host. It is safe for concurrent use.
type Describer struct {
	meter traffic.Meter
	talks *traffic.Talks
}

// NewDescriber returns a Describer that takes the traffic between addresses from talks.
func NewDescriber(talks *traffic.Talks) *Describer { return &Describer{talks: talks} }

// HostQuery selects what [Describer.Describe] needs.
var HostQuery = api.Query{Bridge: true, Peers: true, Allocators: true, Problems: true, Attachments: true}

// Describe builds a host's description from its report. Rates cover the time since the previous
// call.
func (d *Describer) Describe(now time.Time, r api.Report) Host {
	h := Host{
		Peer: r.Router.Name, Nickname: r.Router.Nickname, Version: r.Version, Mode: r.Bridge.Mode, MTU: r.Bridge.MTU,
		Addresses: r.Bridge.Addresses, Problems: status.Problems(r), Range: rangeOf(r), Leaf: paths.IsLeaf(r),
	}
	counters, err := traffic.Devices()
	if err != nil {
		h.Problems = append(h.Problems, err.Error())
	}
	direct, relayed := sessions(r)
	direct = slices.Concat(r.Router.Connections, direct)
	for _, c := range slices.Concat(direct, relayed) {
		counters[linkKey(c)] = traffic.Counter{Sent: c.Link.Sent.Bytes, Received: c.Link.Received.Bytes}
		const precise = 1000 // rates are whole numbers, and a few datagrams in some seconds count
		counters[lossKey(c)] = traffic.Counter{Sent: precise * datagrams(c.Link), Received: precise * c.Link.Lost}
	}
	rates := d.meter.Rates(now, counters)
	ports := make([]string, 0, len(r.Attachments))
	for _, att := range r.Attachments {
		ports = append(ports, att.Port)
		// What the port receives, the container has sent.
		rate := traffic.Rate{Sent: rates[att.Port].Received, Received: rates[att.Port].Sent}
		names := att.Names
		if len(names) == 0 && att.Pod != nil {
			names = []string{att.Pod.String()}
		}
		h.Containers = append(h.Containers, Container{att.ID, names, att.Addresses, rate, att.Network})
	}
	h.separateOwnInterfaces()
	h.Talks = d.talks.Rates(now, ports)
	h.Links, h.Relayed = Links(direct, rates), Links(relayed, rates)
	byPeer := paths.ByPeer(r)
	for _, list := range [][]Link{h.Links, h.Relayed} {
		for i := range list {
			list[i].setPath(byPeer[list[i].Peer])
		}
	}
	for _, g := range r.Switch.Groups {
		if name := groupName(g.Group); name != "" && slices.Contains(g.Members, h.Peer) {
			h.Groups = append(h.Groups, name)
		}
	}
	return h
}

// separateOwnInterfaces turns the host's own interfaces in named networks, which reports list among
// the containers, into addresses of the host.
func (h *Host) separateOwnInterfaces() {
	var containers []Container
	for _, c := range h.Containers {
		if overlayip.IsHostInterface(c.ID) {
			h.Addresses = slices.Concat(h.Addresses, c.Addresses)
		} else {
			containers = append(containers, c)
		}
	}
	h.Containers = containers
}

// sessions describes the sessions with peers that are not connected as if they were connections.
func sessions(r api.Report) (direct, relayed []mesh.ConnStatus) {
	for _, p := range paths.Of(r) {
		c := mesh.ConnStatus{Name: p.Peer, Nickname: p.Nickname, State: "established", Encrypted: p.Link.Encrypted, Link: p.Link}
		switch {
		case !p.Session || p.Connected:
		case p.Kind == paths.Direct:
			direct = append(direct, c)
		case p.Kind == paths.Relayed:
			c.State, c.Reason, c.Via, c.ViaNickname = p.Kind, p.Reason, p.Relay, p.Via
			relayed = append(relayed, c)
		}
	}
	return direct, relayed
}

// groupName returns the last 23 bits of a group's IPv4 address, which are all that its MAC address has, or the MAC address of an IPv6
// group; "" for groups by which IPv6 finds neighbours, of which each interface has some.
func groupName(mac overlay.MAC) string {
	switch {
	case mac[0] == 1:
		return fmt.Sprintf("*.%d.%d.%d", mac[3], mac[4], mac[5])
	case mac[2] == 0xff, mac == overlay.MAC{0x33, 0x33, 0, 0, 0, 0x6a}: // solicited nodes, MLD routers
		return ""
	}
	return mac.String()
}

func linkKey(c mesh.ConnStatus) string { return "link " + c.Name.String() + c.Link.Overlay }
func lossKey(c mesh.ConnStatus) string { return "loss " + c.Name.String() + c.Link.Overlay }

// datagrams estimates how many datagrams a link has received: a GSO frame is one frame, but arrives in several datagrams.
func datagrams(l overlay.LinkStatus) uint64 {
	return max(l.Received.Frames, l.Received.Bytes/uint64(max(l.MTU, 1)))
}

// Links describes the link of each connection. The rates come from a [Describer] and may be nil.
func Links(connections []mesh.ConnStatus, rates map[string]traffic.Rate) (list []Link) {
	for _, c := range connections {
		list = append(list, link(c, rates))
	}
	return list
}

func link(c mesh.ConnStatus, rates map[string]traffic.Rate) Link {
	const digits = 10
	l := Link{
		Peer: c.Name, Nickname: c.Nickname, Overlay: c.Link.Overlay, Encrypted: c.Encrypted, Works: c.Link.Established && (c.State == "established" || c.State == "tcp"),
		MTU: c.Link.MTU, Reason: status.WhyNotBetter(c), Detour: status.Detour(c), Rate: rates[linkKey(c)],
	}
	rtt := cmp.Or(c.Link.RTT, c.RTT).Round(100 * time.Microsecond)
	l.RTT = float64(rtt.Microseconds()) / 1000
	if loss := rates[lossKey(c)]; loss.Received > 0 {
		l.Loss = math.Round(digits*100*float64(loss.Received)/float64(loss.Received+loss.Sent)) / digits
	}
	return l
}

// setPath adds the cost of the path that frames take. The figures are rounded, because every change
// sends the host's description to the browsers again.
func (l *Link) setPath(p paths.Path) {
	l.Why = p.Why()

	cost := p.Cost()
	switch {
	case p.Kind != paths.Direct && p.Kind != paths.TCP: // the link's own figures describe another path
		l.RTT = cost.Milliseconds()
		l.Loss = cost.Percent()
	case cost.Measured():
		l.RTT = max(math.Round(10*cost.Milliseconds()), 1) / 10
		l.Loss = max(l.Loss, cost.Percent())
	}
}

func rangeOf(r api.Report) *Range {
	if r.IPAM == nil {
		return nil // a host's share of an IPv6 range is too small to be of interest
	}
	part := &Range{All: r.IPAM.Range, Size: r.IPAM.RangeNumIPs, Used: r.IPAM.ActiveIPs}
	for _, p := range r.IPAM.Peers {
		if p.Peer == r.Router.Name {
			part.Owned = p.IPs
		}
	}
	return part
}
