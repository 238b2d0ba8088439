package host

import "github.com/overweave/overweave/fastdp/internal/host/guest"

// OpenGuests creates the parts that let virtual machines move between hosts. Call it once, before Run.
func (h *Host) OpenGuests() (*guest.Ports, *guest.Gateways) {
	ports := &guest.Ports{Uplink: h.bridge.Uplink(), Peer: h.cfg.Peer.Name.Bytes()}
	h.ObserveDevices(ports.DeviceChanged)

	h.routingMu.Lock()
	defer h.routingMu.Unlock()
	h.gateways = guest.KeepGateways(h.reconciler.Loop, h.cfg.Bridge, h.gate.SupportsLists())
	return ports, h.gateways
}
