package translate

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// This file derives MAC locations and tunnel activity from flows and their statistics.

// SourceIsCurrent reports whether the source MAC address that a flow matches is still at the flow's
// port or peer. The flow's counters may include packets from before the address moved, and learning
// from those packets would move it back.
func (t *Translator) SourceIsCurrent(k FlowKey) bool {
	if k.Kind == KindSource {
		port, known := t.FDB.Port(k.MAC)
		return (!known || port == k.Port) && !t.isRemote(k.MAC)
	}
	at, known := t.Forwarder.Station(k.MAC)
	src, named := t.Forwarder.Routes().Named(k.VNI.Src())
	return !known || named && at == src
}

// LearnAdopted learns the location of a MAC address from an adopted flow, unless the address is
// already known. It returns false while the short IDs in the flow cannot be mapped to peers.
func (t *Translator) LearnAdopted(k FlowKey, actions []Action, now time.Time) bool {
	routes := t.Forwarder.Routes()
	own, known := t.OwnID()
	if !known {
		return false
	}
	switch k.Kind {
	case KindTunnelSource:
		src, ok := routes.Named(k.VNI.Src())
		if ok && k.VNI.Dst() == own && src != t.Forwarder.Self() && IsUnicast(k.MAC) && !t.isKnown(k.MAC) {
			t.Forwarder.LearnRemote(now, k.MAC, src)
		}
		return ok
	case KindToPeer:
		if actions[0].Kind != OutputTunnel {
			return true // the flow names no peer, so the address has to be learned from a frame
		}
		dst, ok := routes.Named(actions[0].VNI.Dst())
		if ok && !t.isKnown(k.MAC) { // also if this host has a new short ID
			t.Forwarder.LearnRemote(now, k.MAC, dst)
		}
		return ok || t.isKnown(k.MAC) // the peer may have another short ID now
	}
	return true
}

// Sparse reports whether the mesh is sparse.
func (t *Translator) Sparse() bool {
	r, ok := t.Forwarder.Routes().(overlay.MeshRoutes)
	return ok && r.Sparse()
}

// OnDemand reports whether frames open paths or trigger single probes, so that every idle flow has to report
// them. That is the case in a sparse mesh, and in a mesh with leaves. In other meshes, only a tunnel that is
// idle as a whole needs a report.
func (t *Translator) OnDemand() bool {
	r, ok := t.Forwarder.Routes().(overlay.MeshRoutes)
	return ok && (r.Sparse() || r.HasLeaves())
}

func (t *Translator) isLeaf(name peer.Name) bool {
	r, ok := t.Forwarder.Routes().(overlay.MeshRoutes)
	return ok && r.HasLeaves() && r.PeerState(name).Leaf
}

// Pins reports whether the kernel's state for a MAC address stays although it is idle. In a sparse mesh
// it lasts as long as the MAC address's FDB entry; see [vswitch.Forwarder.Expire]. A reflector is idle for
// as long as this daemon runs.
func (t *Translator) Pins(m overlay.MAC) bool {
	return t.Sparse() && t.isKnown(m) || echo.IsReserved(m)
}

func (t *Translator) isKnown(m overlay.MAC) bool {
	_, known := t.Forwarder.Station(m)
	return known
}

// Account adds a flow's traffic to the counters of its ingress and egress tunnels.
func (t *Translator) Account(k FlowKey, actions []Action, packets, bytes uint64) {
	if k.Kind == KindTunnelSource || k.Kind == KindRelay {
		if tunnel := t.TunnelFrom(k); tunnel != nil {
			tunnel.Received.Add(packets, bytes)
		}
	}
	if k.Kind == KindFromPort {
		t.Forwarder.NoteSent(k.MAC, packets)
	}
	for _, a := range actions {
		if tunnel := t.tunnelTo(a); tunnel != nil {
			tunnel.Sent.Add(packets, bytes)
		}
	}

	t.NoteUse(k, actions, packets) // last, because the counters decide on the length of the probe
}

// BusyFrames returns the number of frames per sweep at which a flow is busy, and stops reporting them. For
// a flow that floods fewer frames, one probe per frame is cheaper than probing at the busy rate.
func (k FlowKey) BusyFrames() uint64 {
	if k.Floods() {
		return 16
	}
	return 1
}

// NeedsReports reports whether a link depends on hearing of the next frame of an idle flow with these actions.
func (t *Translator) NeedsReports(actions []Action) bool {
	for _, a := range actions {
		if a.Kind != OutputTunnel {
			continue
		}
		if t.OnDemand() {
			return true
		}
		if tunnel := t.tunnelTo(a); tunnel != nil && tunnel.Idle.Load() {
			return true
		}
	}
	return false
}

// Floods reports whether a flow may send its frames to several peers.
func (k FlowKey) Floods() bool { return k.Kind != KindToPeer && k.Kind != KindRelay }

// NoteUse records that a flow has sent a number of frames into its tunnels, which are then probed sooner.
func (t *Translator) NoteUse(k FlowKey, actions []Action, frames uint64) {
	t.noteUse(k, actions, frames, frames >= k.BusyFrames())
}

// NoteReport is like NoteUse for one frame of a flow that has recently sent the given number of frames.
func (t *Translator) NoteReport(k FlowKey, actions []Action, recent uint64) {
	t.noteUse(k, actions, 1, recent >= k.BusyFrames())
}

// NoteMove records that a flow has new actions. Their tunnels may be resting, and a busy flow reports no frames.
func (t *Translator) NoteMove(k FlowKey, actions []Action) {
	if t.OnDemand() { // the new path may also be a relay that a session has to replace
		t.NoteUse(k, actions, 1)
		return
	}

	for _, a := range actions {
		if tunnel := t.tunnelTo(a); tunnel != nil {
			tunnel.Stream()
		}
	}
}

func (t *Translator) noteUse(k FlowKey, actions []Action, frames uint64, busy bool) {
	if k.Kind == KindToPeer {
		t.Forwarder.NoteSent(k.MAC, 1)
	}
	for _, a := range actions {
		switch tunnel := t.tunnelTo(a); {
		case tunnel == nil:
		case busy && k.Floods() && !t.OnDemand(): // the normal heartbeat is fast enough
			tunnel.Stream()
		case busy:
			tunnel.Use(frames)
		default:
			tunnel.Flood()
		}
	}
}

// tunnelTo returns the tunnel of an action; nil if it is gone, or if the action is of another kind.
func (t *Translator) tunnelTo(a Action) *Tunnel {
	if a.Kind != OutputTunnel {
		return nil
	}
	list := t.Tunnels.Arriving(a.Outer.Reversed(), t.Ports.Load().ByNumber[a.Port].UDP)
	for _, tunnel := range list {
		if tunnel.Remote == a.Hop || len(list) == 1 {
			return tunnel
		}
	}
	return nil
}
