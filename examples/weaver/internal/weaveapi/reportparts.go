package weaveapi

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// Router is the part of the report about the mesh.
type Router struct {
	Protocol                               string
	ProtocolMinVersion, ProtocolMaxVersion int
	Encryption, PeerDiscovery              bool
	Name, NickName                         string
	Port                                   int
	Peers                                  []Peer
	UnicastRoutes                          []UnicastRoute
	BroadcastRoutes                        []BroadcastRoute
	Connections                            []Connection
	TerminationCount                       int
	Targets                                []string
	OverlayDiagnostics                     map[string]any
	TrustedSubnets                         []string
	Interface                              string
	CaptureStats                           map[string]int
	MACs                                   []MAC
}

// Peer is a peer in the topology.
type Peer struct {
	Name, NickName string
	UID            uint64
	ShortID        uint16
	Version        uint64
	Connections    []PeerConnection
}

// PeerConnection is a connection of a peer.
type PeerConnection struct {
	Name, NickName, Address string
	Outbound, Established   bool
}

// UnicastRoute is the next hop to a peer.
type UnicastRoute struct{ Dest, Via string }

// BroadcastRoute has the next hops for the broadcast frames of a peer.
type BroadcastRoute struct {
	Source string
	Via    []string
}

// Connection is a connection of this peer, or a target that is not connected.
type Connection struct {
	Address     string
	Outbound    bool
	State, Info string
	Attrs       map[string]any
}

// MAC is an FDB entry: a MAC address and the peer at which it was learned.
type MAC struct {
	Mac, Name, NickName string
	LastSeen            time.Time
}

func router(r api.Report) *Router {
	m := r.Router
	out := &Router{
		Protocol: "weave", ProtocolMinVersion: m.MinProtocol, ProtocolMaxVersion: m.MaxProtocol,
		Encryption: m.Encryption, PeerDiscovery: m.Discovery, Name: m.Name.String(), NickName: m.Nickname, Port: int(m.Listen.Port()),
		TerminationCount: int(m.Terminations), Targets: hosttarget.Addresses(r.Targets), OverlayDiagnostics: map[string]any{}, TrustedSubnets: []string{},
		Interface: fmt.Sprintf("%s (via %s)", r.Bridge.Name, r.Bridge.Port),
	}
	nicknames := map[peer.Name]string{}
	for _, p := range m.Peers {
		nicknames[p.Name] = p.Nickname
		entry := Peer{Name: p.Name.String(), NickName: p.Nickname, UID: uint64(p.UID), ShortID: uint16(p.ShortID), Version: p.Version}
		for _, c := range p.Connections {
			entry.Connections = append(entry.Connections, PeerConnection{c.Name.String(), c.Nickname, c.Address, c.Outbound, c.Established})
		}
		out.Peers = append(out.Peers, entry)
	}
	for _, x := range m.UnicastRoutes {
		out.UnicastRoutes = append(out.UnicastRoutes, UnicastRoute{x.Dest.String(), x.Via.String()})
	}
	for _, x := range m.BroadcastRoutes {
		route := BroadcastRoute{Source: x.Source.String()}
		for _, via := range x.Via {
			route.Via = append(route.Via, via.String())
		}
		out.BroadcastRoutes = append(out.BroadcastRoutes, route)
	}
	for _, c := range status.Connections(r) {
		out.Connections = append(out.Connections, connection(c))
	}
	for _, p := range m.TrustedSubnets {
		out.TrustedSubnets = append(out.TrustedSubnets, p.String())
	}
	for _, name := range r.Switch.Overlays {
		out.OverlayDiagnostics[name] = nil
	}
	if r.Datapath != nil {
		out.CaptureStats = map[string]int{"FlowMisses": int(r.Datapath.Counts["misses"])}
	}
	for _, x := range r.Switch.MACs {
		out.MACs = append(out.MACs, MAC{x.MAC.String(), x.Peer.String(), nicknames[x.Peer], x.LastSeen})
	}
	return out
}

func connection(c status.Connection) Connection {
	out := Connection{Address: c.Address, Outbound: c.Outbound, State: c.State, Info: c.Info}
	if c.Link != nil {
		out.Attrs = map[string]any{"name": c.Link.Overlay, "mtu": c.Link.MTU}
		if c.Link.Encrypted {
			out.Attrs["encrypted"] = true
		}
	}
	return out
}

// IPAM is the part of the report about the allocator.
type IPAM struct {
	Paxos            *ipam.Vote
	Range            string
	RangeNumIPs      uint64
	ActiveIPs        int
	DefaultSubnet    string
	Entries          []Entry
	PendingClaims    []ipam.PendingClaim
	PendingAllocates []string
}

// Entry is a range of the address ring.
type Entry struct {
	Token          string
	Size           uint64
	Peer, Nickname string
	IsKnownPeer    bool
	Version        uint32
}

func addressSpace(s *ipam.Status) *IPAM {
	out := &IPAM{
		Paxos: s.Paxos, Range: s.Range, RangeNumIPs: s.RangeNumIPs, ActiveIPs: s.ActiveIPs, DefaultSubnet: s.DefaultSubnet,
		PendingClaims: s.PendingClaims, PendingAllocates: s.PendingAllocates,
	}
	for _, e := range s.Entries {
		out.Entries = append(out.Entries, Entry{e.Token, e.Size, e.Peer.String(), e.Nickname, e.IsKnownPeer, e.Version})
	}
	return out
}

// DNS is the part of the report about names.
type DNS struct {
	Domain   string
	Upstream []string
	Address  string
	TTL      int
	Entries  []Name
}

// Name is a DNS record or its tombstone.
type Name struct {
	Hostname, Origin, ContainerID string
	Address                       netip.Addr
	Version, Tombstone            int64
}

func names(s *api.DNSStatus) *DNS {
	out := &DNS{Domain: s.Domain, Address: s.Address, TTL: int(s.TTL / time.Second)}
	for _, u := range s.Upstreams {
		out.Upstream = append(out.Upstream, u.Addr().String())
	}
	for _, e := range s.Entries {
		out.Entries = append(out.Entries, Name{e.Hostname, e.Origin.String(), e.Owner, e.Addr, e.Version, e.Tombstone})
	}
	return out
}
