package hostnet

import "github.com/overweave/overweave/internal/host/guest"

// guestOpener lets Host embed a [guest.Carrier] without exporting it.
type guestOpener = guest.Carrier

// openGuests implements [guest.Open].
func (h *Host) openGuests() (*guest.Ports, *guest.Gateways) {
	ports := &guest.Ports{Bridge: h.cfg.Bridge, Uplink: h.bridge.Uplink(), Peer: h.cfg.Self.Bytes()}
	h.ObserveDevices(ports.DeviceChanged)
	h.routingMu.Lock()
	defer h.routingMu.Unlock()
	h.gateways = guest.KeepGateways(h.reconciler.Loop, h.cfg.Bridge, h.gate.SupportsLists())
	return ports, h.gateways
}
