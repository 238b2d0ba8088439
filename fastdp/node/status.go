package node

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/portmap"
)

// Status is a snapshot of a node. The status of an engine is nil if the node does not use that engine.
type Status struct {
	// Problems describes everything that needs the operator's attention. It is empty on a healthy host.
	Problems []string `json:",omitempty"`
	// Warnings describes conditions that may be deliberate or are not known to affect a workload,
	// such as a setting of the host that could block traffic or weaken a guard.
	Warnings []string `json:",omitempty"`
	// ProblemDetails lists the problems and the warnings, each with a stable code, a subject and a remedy.
	ProblemDetails []problem.Problem `json:",omitempty"`

	Peers          []string       `json:",omitempty"` // the hosts to connect to
	Addresses      []netip.Prefix `json:",omitempty"` // of the host in the default network, as found on the bridge
	AddressTrouble string         `json:",omitempty"` // why the host lacks an address that it should have
	BridgeMTU      int            // as found on the bridge
	IPv6Off        string         `json:",omitempty"` // why IPv6 is not used although it is configured
	Missing        []string       `json:",omitempty"` // workloads whose namespace exists but has lost its interface
	Conflicts      []Conflict     `json:",omitempty"`

	// Presence lists the other members of the mesh, the hosts outside it that still answer, and the hosts
	// that still own anything. It is sorted by peer name, and is never nil if its section is selected.
	Presence []snapshot.PeerPresence

	Routes         []network.Route `json:",omitempty"` // of all networks and gateways
	RouteConflicts []string        `json:",omitempty"` // routes that workloads do not use because of their own or the host's subnets

	GuardDrops uint64 // the frames with forged addresses and the router advertisements that this host has dropped

	Workloads   snapshot.Workloads
	Mesh        mesh.Status
	Switch      vswitch.SwitchStatus
	Host        hostnet.Status
	NAT         *sleeve.NATStatus    `json:",omitempty"` // nil until a peer has reported this host's address
	PortMapping *portmap.Status      `json:",omitempty"`
	Datapath    *snapshot.Datapath   `json:",omitempty"`
	Shortcut    *snapshot.Shortcut   `json:",omitempty"`
	Encryption  *snapshot.Encryption `json:",omitempty"` // of kernel tunnels; sleeve encrypts by itself
	IPAM        *ipam.Status         `json:",omitempty"`
	IPAM6       *ipam.BlockStatus    `json:",omitempty"`
	Networks    *network.Status      `json:",omitempty"`
	Names       *dns.Status          `json:",omitempty"`
	Resolver    *dnsserver.Status    `json:",omitempty"`
}

// A Conflict is an address that a workload has added to its own interface although it has another owner.
type Conflict struct {
	Addr     netip.Addr
	Workload string // the ID
	Owner    string // a description, such as "db on host2"
}

// Status returns the complete state of the node. Its cost grows with the cluster and with the host's workloads, so
// use [Node.StatusOf] where a part is enough.
func (n *Node) Status() Status { return n.StatusOf(snapshot.AllSections()) }

// StatusOf is like [Node.Status], but leaves the sections that are not selected empty.
//
//	problems := n.StatusOf(snapshot.Sections{Problems: true}).ProblemDetails
func (n *Node) StatusOf(want snapshot.Sections) Status {
	want.Connections = want.Connections || want.Peers
	want.Presence = want.Presence || want.Peers

	began := time.Now()
	st := n.hostStatus()
	n.addEngines(&st, want)

	if want.Bridge {
		st.Addresses, st.AddressTrouble = n.hostAddrs.Actual()
		bridge, _ := n.machine.Lookup(st.Host.Bridge) // the host's faults report a missing bridge
		st.BridgeMTU = bridge.MTU
	}
	if host := n.host.Public(); want.GuardDrops && host != nil {
		st.GuardDrops = host.GuardDrops()
	}
	if want.Presence {
		st.Presence = n.presence(&st)
	}
	if want.Problems {
		n.addProblems(&st, began)
	}

	// Drop the sections that were needed only to derive presence and problems.
	if !want.Connections {
		st.Mesh = mesh.Status{Name: st.Mesh.Name, Nickname: st.Mesh.Nickname}
		st.Datapath = nil
		st.Shortcut = nil
		st.Encryption = nil
	}
	if !want.Allocators {
		st.IPAM, st.IPAM6 = nil, nil
	}
	if !want.Networks {
		st.Networks = nil
	}
	if !want.Routes {
		st.Routes = nil
	}
	return st
}

// hostStatus returns the parts of the status that belong to no section.
func (n *Node) hostStatus() Status {
	e, self := n.engines, n.engines.Router.Self()
	st := Status{
		Mesh:        mesh.Status{Name: self.Name, Nickname: self.Nickname},
		Host:        n.host.Status(),
		IPv6Off:     n.ipv6Off,
		NAT:         e.Sleeve.NAT(),
		PortMapping: statusOf(e.Mapper, (*portmap.Mapper).Status),
		Names:       statusOf(n.dns.Table, (*dns.Table).Status),
		Resolver:    statusOf(n.dns.Server, (*dnsserver.Server).Status),
	}

	st.Host.Fallback = cmp.Or(st.Host.Fallback, n.fallback)
	st.Host.Firewall.Warnings = nil // only checkWorkloads can tell which obstacles affect a workload
	return st
}

// addEngines adds the status of the engines that the selected sections show, or are derived from.
func (n *Node) addEngines(st *Status, want snapshot.Sections) {
	e, derived := n.engines, want.Presence || want.Problems
	if want.Allocators || derived {
		st.IPAM = statusOf(e.IPAM, (*ipam.Allocator).Status)
		st.IPAM6 = statusOf(e.IPAM6, (*ipam.BlockAllocator).Status)
	}
	if want.Routes || derived {
		st.Routes = e.Networks.Routes()
	}
	if want.Networks || want.Problems {
		st.Networks = statusOf(e.Networks, (*network.Registry).Status)
	}

	if want.Connections {
		st.Peers = n.targets.Current()
		st.Switch = e.SwitchStatus()
	}
	if !want.Connections && !want.Problems {
		return
	}
	st.Datapath = statusOf(n.tunnels.Datapath, (*fastdp.Datapath).Status)
	st.Shortcut = statusOf(n.tunnels.Shortcut, (*shortcut.Shortcut).Status)
	st.Encryption = statusOf(n.tunnels.Protector, (*ipsec.Protector).Status)

	if !want.Peers {
		st.Mesh = e.Router.LocalStatus()
	}
	if want.Peers || (want.Problems && diagnose.NeedsTopology(st.Mesh, st.IPAM)) {
		st.Mesh = e.Router.Status()
	}
}

// addProblems adds the section Problems, and passes the problems to the watchers. st must have the results of
// addEngines, which were read after the time began.
func (n *Node) addProblems(st *Status, began time.Time) {
	for _, c := range n.attachments.Extras.Conflicts() {
		st.Conflicts = append(st.Conflicts, Conflict(c))
	}
	routeConflicts := n.routeConflicts(st)
	for _, c := range routeConflicts {
		st.RouteConflicts = append(st.RouteConflicts, c.Workload+": "+c.Text)
	}

	attachments := n.attachments.List()
	blocking, firewallWarnings := n.checkWorkloads(st, attachments)
	st.ProblemDetails = n.problems(st, attachments, routeConflicts, blocking, firewallWarnings)
	n.watchers.setProblems(st.ProblemDetails, began, len(attachments))

	for _, p := range st.ProblemDetails {
		if p.Warning {
			st.Warnings = append(st.Warnings, p.Text)
		} else {
			st.Problems = append(st.Problems, p.Text)
		}
	}
}

func statusOf[Engine, S any](engine *Engine, status func(*Engine) S) *S {
	if engine == nil {
		return nil
	}
	return new(status(engine))
}

// checkWorkloads adds the actual state of the workloads' ports to st. It returns the obstacles in the firewall that
// affect a workload, and the remaining obstacles.
func (n *Node) checkWorkloads(st *Status, attachments []workload.Record) (blocking, warnings []firewall.Trouble) {
	needs := firewall.Needs{DNS: n.dns.Server != nil}
	for _, att := range attachments {
		routing := &needs.Default
		if att.Network != "" {
			routing = &needs.Named
		}
		routing.IPv4 = routing.IPv4 || att.Gateway.IsValid()
		routing.IPv6 = routing.IPv6 || att.Gateway6.IsValid()
	}
	blocking, warnings = firewall.Triage(n.host.FirewallTrouble(), needs)
	st.Host.Firewall.Warnings = firewall.Texts(blocking)

	ports, err := n.host.Ports()
	if err != nil {
		st.Host.Faults = append(st.Host.Faults, err.Error())
	} else {
		st.Missing = n.attachments.Missing(attachments, ports)
	}
	st.Workloads = n.workloadStatus(attachments, ports)
	return blocking, warnings
}

// Ready returns nil if a new workload would get its resolver and gateway without waiting, and otherwise the reason
// why it would not. Use it for a readiness probe.
func (n *Node) Ready() error {
	if err := n.checkOpen(); err != nil || !n.settings.Expose {
		return err
	}
	if addrs, trouble := n.hostAddrs.Usable(); len(addrs) == 0 {
		return fmt.Errorf("the host has no address on the overlay yet: %s", cmp.Or(trouble, "the allocation is still pending"))
	}
	return nil
}
