package v2

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/packet/ippacket"
)

// Loops reports whether a frame contains a datagram to or from one of this overlay's links. That
// happens when a peer's address is routed over the overlay network itself. The switch drops such
// frames, so a path through the overlay answers no probes and is never chosen.
//
// Only the link ID identifies a datagram, because NAT and routers may have changed its addresses.
// Datagrams of unrelated links pass, for example if containers run a second overlay network.
func (o *Overlay) Loops(frame []byte) bool {
	b := ippacket.UDPPayload(frame)
	o.noteTracer(b)
	if len(b) < headerLen || b[0] != marker {
		return false
	}
	id := binary.BigEndian.Uint32(b[4:])
	return o.links.Get(id) != nil || o.remoteIDs.Get(id) > 0
}

// countRemoteID adds delta to the number of links that send datagrams with the given ID. The peers
// choose these IDs, so two links may share an ID.
func (o *Overlay) countRemoteID(id uint32, delta int) {
	o.remoteIDs.Update(func(ids map[uint32]int) {
		ids[id] += delta
		if ids[id] == 0 {
			delete(ids, id)
		}
	})
}

// sendProbe pings an address that has not answered yet.
func (l *Link) sendProbe(a action) {
	if !l.mayProbe(a.path.remote.Addr()) {
		return
	}
	if l.overlay.needsTracer(a.path.remote.Addr()) {
		l.overlay.tracing.Store(true)
		a.size = tracerSize
	}
	l.sendPings(a, 1)
}

// mayProbe reports whether the link may probe an address that has not answered yet. The switch does
// not see probes that a kernel tunnel carries, so the routing table is asked about loops as well.
func (l *Link) mayProbe(addr netip.Addr) bool {
	if l.Local.ViaOverlay != nil && l.Local.ViaOverlay(addr) {
		return false
	}
	return l.session == nil || l.overlay.host.allow(&l.overlay.host.probes)
}

// A VPN may run over the overlay. It encrypts the datagrams, so Loops cannot recognize them, but it
// cannot hide their length. The first probes into a VPN are therefore tracers: pings of an unusual
// length. The answer to a tracer is ignored if a UDP packet of about that length has crossed the
// switch in the meantime.
const (
	tracerSize = 777
	// maxVPNOverhead covers the inner IP and UDP headers, and the VPN's header, padding and tag.
	// WireGuard adds at most 95 bytes.
	maxVPNOverhead = 160
)

// needsTracer reports whether the route to an address leads into a VPN that may depend on the overlay. A
// VPN that carries the link to a neighbour is a part of the underlay.
func (o *Overlay) needsTracer(addr netip.Addr) bool {
	if o.local.VPN == nil {
		return false
	}
	vpn := o.local.VPN(addr)
	return vpn != "" && !slices.ContainsFunc(o.observations(), func(n observation) bool { return o.local.VPN(n.by) == vpn })
}

// SetBypassed records whether the kernel sends the relayed frames of a session without the switch.
// A tracer could then cross the overlay unnoticed, so its answer does not count.
func (l *Link) SetBypassed(bypassed bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	l.machine.bypassed = bypassed
}

// noteTracer records the time if a UDP payload that crosses the switch could contain a tracer.
func (o *Overlay) noteTracer(payload []byte) {
	if len(payload) > tracerSize && len(payload) <= tracerSize+maxVPNOverhead && o.tracing.Load() {
		o.tracerSeen.Store(int64(time.Since(o.created)))
	}
}
