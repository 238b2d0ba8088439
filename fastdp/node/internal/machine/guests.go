package machine

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
)

// Guests does the kernel's part when a workload moves between hosts. It is safe for concurrent use.
type Guests interface {
	// SetGateways replaces the shared gateways that this host answers for. It also removes the gateways of a
	// previous run. A call that changes nothing is cheap. After an error, the host keeps trying.
	SetGateways([]guest.Gateway) error
	// AwaitFrame returns nil when a virtual machine has sent a frame. It probes the port, so that a silent guest speaks.
	AwaitFrame(context.Context, guest.Guest) error
	// Announce tells the overlay that a workload is on this host, and tells the workload where its gateway is. It may
	// repeat that for a moment before it returns.
	Announce(context.Context, guest.Guest) error
	// Connections returns the open connections from and to the addresses, except for translated connections.
	Connections([]netip.Addr) ([]Connection, error)
	// AdoptConnections makes conntrack accept further packets of connections that another host has tracked so far.
	// It does the same for the connections of the addresses that this host still knows from an earlier stay.
	AdoptConnections([]netip.Addr, []Connection) error
}

// A Connection is an entry of conntrack. Hosts exchange it as JSON.
type Connection struct {
	Protocol allow.Protocol `json:"protocol"`
	Client   netip.AddrPort `json:"client"`
	Server   netip.AddrPort `json:"server"`
}
