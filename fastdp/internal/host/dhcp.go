package host

import "github.com/overweave/overweave/fastdp/internal/host/dhcp"

// DHCP returns the server that answers the virtual machines.
func (h *Host) DHCP() *dhcp.Server { return h.dhcp }

// serveDHCP makes the DHCP server listen on a port if its record asks for that. index is the device's index.
func (h *Host) serveDHCP(r record, index int) error {
	if !r.DHCP {
		return nil
	}
	return h.dhcp.Serve(r.Name, index)
}

// lease is the [dhcp.Source] of the Host, which knows neither resolvers nor routes. A node replaces it.
func (h *Host) lease(port string) (dhcp.Lease, bool) {
	r := h.record(port)
	return dhcp.Lease{MAC: r.MAC, Addr: dhcp.FirstIPv4(r.Addresses), MTU: h.bridge.MTU, Gateway: r.link.gateway}, r.DHCP
}
