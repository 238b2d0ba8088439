package hostnet

import "github.com/overweave/overweave/internal/host/dhcp"

// dhcpOverride lets Host embed a [dhcp.Override] without exporting it.
type dhcpOverride = dhcp.Override

// serveDHCP makes the DHCP server listen on a port if its record asks for that. index is the device's index.
func (h *Host) serveDHCP(r record, index int) error {
	if !r.DHCP {
		return nil
	}
	return h.dhcp.Serve(r.Name, index)
}

// lease is the [dhcp.Source] of the Host.
func (h *Host) lease(port string) (dhcp.Lease, bool) {
	if source := dhcp.SourceOf(&h.dhcpOverride); source != nil {
		return source(port)
	}
	r := h.record(port)
	return dhcp.Lease{MAC: r.MAC, Addr: dhcp.FirstIPv4(r.Addresses), MTU: h.bridge.MTU, Gateway: r.link.gateway}, r.DHCP
}
