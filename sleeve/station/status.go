package station

import (
	"net/netip"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/port/netstack"
)

// Addr returns the station's IP address in the overlay network.
func (n *Node) Addr() netip.Addr { return n.addr.Addr() }

// Hostname returns the station's DNS name, including the domain.
func (n *Node) Hostname() string { return n.hostname }

// ListenAddr returns the underlay address on which the station accepts other peers.
func (n *Node) ListenAddr() netip.AddrPort { return n.listens }

// Done returns a channel that is closed when the node fails or is closed. All sockets fail after
// that, and [Node.Close] returns the cause.
func (n *Node) Done() <-chan struct{} { return n.done }

// Status is a snapshot of each component of a [Node].
type Status struct {
	Mesh      mesh.Status
	Switch    overlay.SwitchStatus
	Sleeve    sleeve.Status
	Stack     netstack.Status
	Addresses ipam.Status
	Names     dns.Status
}

// Status returns a snapshot of the node's state.
func (n *Node) Status() Status {
	return Status{n.router.Status(), n.sw.Status(), n.sleeve.Status(), n.port.Status(), n.ipam.Status(), n.names.Status()}
}
