package station

import (
	"net/netip"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/port/netstack"
	"github.com/overweave/overweave/sleeve/portmap"
)

// Addr returns the station's IP address in the overlay network. It is the IPv4 address, unless the
// network has only IPv6.
func (n *Node) Addr() netip.Addr { return n.addr.Addr() }

// Addr6 returns the station's IPv6 address in the overlay network, or the zero Addr without IPv6.
func (n *Node) Addr6() netip.Addr { return n.addr6.Addr() }

// Hostname returns the station's DNS name, including the domain. If [Config.Hostname] is empty, the
// name can change once after a conflict; see "Names" in the package documentation.
func (n *Node) Hostname() string {
	if name := n.hostname.Load(); name != nil {
		return *name
	}
	return ""
}

// ListenAddr returns the underlay address on which the station accepts other peers.
func (n *Node) ListenAddr() netip.AddrPort { return n.listens }

// Done returns a channel that is closed when the node fails or is closed. All sockets fail after
// that, and [Node.Close] returns the cause.
func (n *Node) Done() <-chan struct{} { return n.done }

// Status is a snapshot of each component of a [Node].
type Status struct {
	Mesh       mesh.Status          // peers and connections
	Switch     vswitch.SwitchStatus // links and frame forwarding
	Sleeve     sleeve.Status        // the UDP overlay
	Stack      netstack.Status      // the TCP/IP stack
	Addresses  ipam.Status          // IPv4 allocation; zero without IPv4
	Names      dns.Status           // DNS records
	Addresses6 ipam.BlockStatus     `json:",omitzero"` // IPv6 allocation; zero without IPv6

	NAT         *sleeve.NATStatus `json:",omitempty"` // nil until a peer has reported the station's address
	PortMapping *portmap.Status   `json:",omitempty"` // nil without Config.PortMapping
}

// Status returns a snapshot of the node's state.
func (n *Node) Status() Status {
	s := Status{Mesh: n.router.Status(), Switch: n.engines.SwitchStatus(), Sleeve: n.engines.Sleeve.Status(), Stack: n.port.Status(), Names: n.names.Status()}
	if n.ipam != nil {
		s.Addresses = n.ipam.Status()
	}
	if n.ipam6 != nil {
		s.Addresses6 = n.ipam6.Status()
	}
	if n.engines.Mapper != nil {
		s.PortMapping = new(n.engines.Mapper.Status())
	}
	s.NAT = n.engines.Sleeve.NAT()
	return s
}
