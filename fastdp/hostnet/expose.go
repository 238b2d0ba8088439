package hostnet

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Exposure describes the host's own presence on the overlay: its addresses there, and how it routes
// between the overlay and other networks. See [Host.Expose].
type Exposure struct {
	// Addresses are the host's addresses on the bridge, each with the prefix length of its subnet.
	// The firewall lets the host route from its own workloads to other networks, so an address can
	// serve as [Attachment.Gateway]. The Host does not turn on IP forwarding.
	Addresses []netip.Prefix
	// Masquerade translates addresses between these subnets and other networks in both directions, so
	// that neither side needs a route to the other.
	Masquerade bool
	// Routed lists subnets that are exempt from masquerading.
	Routed []netip.Prefix
	// Local lists containers on this host that see the real source address of connections from other
	// networks. Their default route must lead to this host.
	Local []netip.Addr
	// Underlay lists addresses that must stay reachable outside the overlay, such as peers and DNS
	// servers. If one lies inside an exposed subnet, it gets a host route via its previous next hop,
	// and the host cannot reach a container with the same address. The default gateways are always
	// included.
	Underlay []netip.Addr
	// Routes lists the subnet routes of all gateways, so that this host does not masquerade packets on their way to
	// another gateway. If this host is a gateway itself, it routes between the overlay and other networks only for
	// its own routes, for published ports and for its own workloads.
	Routes []Route
	// Restrictions limits forwarding in addition to Routes. With the zero value, the host is no router
	// for other machines.
	Restrictions Restrictions
	// Workloads lists the addresses of containers that another program has connected to the bridge. The host
	// forwards for them as for the containers that it has attached.
	Workloads []netip.Addr
}

// Validate returns the error with which [Host.Expose] would refuse e on any host. It does not touch the kernel.
func (e Exposure) Validate() error {
	return errors.Join(device.CheckAddresses(e.Addresses...), checkRoutes(e.Routes), e.Restrictions.check())
}

// Expose gives the host addresses on the overlay, replacing the Exposure of the previous call. The
// zero Exposure takes the host off the overlay. A call that changes nothing is cheap. If Expose fails,
// Run keeps trying to apply e. Firewall errors are not returned; they appear in [Status].
//
// After a restart, the Host keeps the addresses of the previous run until the first call, which replaces them.
// It never removes an address that another program has added, and recognizes its own only since Linux 5.18. It
// does not keep the other fields of e. If you use them, call Expose before Run and Attach, or their firewall rules
// are removed until you do. If [Status.Adopted] is set, ipam.Allocator.Lookup has the address that early.
func (h *Host) Expose(e Exposure) error {
	if err := e.Validate(); err != nil {
		return err
	}

	bridge := h.engine().Bridge().Name
	return h.engine().Expose(host.Exposure{
		Addresses: slices.Clone(e.Addresses),
		Underlay:  slices.Clone(e.Underlay),
		Workloads: slices.Clone(e.Workloads),
		Rules: firewall.Rules{
			Masquerade:   e.Masquerade,
			Routed:       slices.Clone(e.Routed),
			Local:        slices.Clone(e.Local),
			Routes:       firewallRoutes(bridge, e.Routes),
			Restrictions: firewallRestrictions(bridge, e.Restrictions),
		},
	})
}

// AddWorkload makes the host forward for an address at once, at a cost that does not depend on the number of
// workloads. Add the address to [Exposure.Workloads] too, because the effect ends with the second call of [Host.Expose].
func (h *Host) AddWorkload(addr netip.Addr) { h.engine().AddWorkload(addr) }
