// Package translate compiles the forwarding decisions of package mesh/vswitch into flows of an Open vSwitch datapath. It has no
// access to the kernel, and no clock.
//
// A frame passes through two flows. The first matches its source address, so that the flow's
// statistics show which MAC addresses are active. The second matches its destination address. The
// number of flows therefore grows with the number of MAC addresses, not with the number of pairs. A
// flow's actions depend only on its key and the state of the mesh, so any flow can be translated
// again at any time.
package translate

import (
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Translator holds the state from which flows are computed. All its fields are safe for concurrent use.
type Translator struct {
	Forwarder *vswitch.Forwarder
	Ports     atomic.Pointer[Ports]
	Tunnels   Tunnels
	FDB       FDB
	UpcallPID atomic.Uint32 // socket of userspace actions

	// Retained has the tunnels that may outlive their links. Package keeper maintains it.
	Retained atomic.Pointer[retain.Snapshot]
}

// New returns a Translator for a forwarder. It has no ports yet.
func New(f *vswitch.Forwarder) *Translator {
	t := &Translator{Forwarder: f}
	t.Retained.Store(new(retain.Snapshot))
	t.Ports.Store(NewPorts(nil))
	return t
}

// Result is the translation of a flow.
type Result struct {
	Actions []Action
	// Transient flows are removed soon: their frames go to an unknown MAC address, or are dropped.
	Transient bool
	// SlowPath means that no flow may be installed, and user space handles each frame.
	SlowPath bool
	// Stale means that the key is obsolete: its frames now classify as a different flow.
	Stale bool
	// Unreachable means that the frames currently have no route. An existing flow stays if its tunnels are retained.
	Unreachable bool
	// Reversed means that the frames arrive from a direction that contradicts this peer's routes.
	// When a peer goes down, the remaining peers update their routes at different times, so an
	// existing flow stays for a few seconds.
	Reversed bool
}

var (
	resultDrop        = Result{Transient: true}
	resultUnreachable = Result{Transient: true, Unreachable: true}
	resultStale       = Result{Stale: true}
)

// Classify returns the key of the flow for a frame; ok is false if the frame has to be dropped without a flow.
func (t *Translator) Classify(f *FrameKey) (k FlowKey, ok bool) {
	k = FlowKey{Port: f.Port, MAC: f.Dst, VNI: f.VNI, Outer: f.Outer, VLANs: f.VLANs, Proto: f.Proto}
	switch t.Ports.Load().ByNumber[f.Port].Role {
	case RoleLocal:
		switch {
		case f.Stage == StageFirst:
			k.Kind, k.MAC = KindSource, f.Src
		case t.isRemote(f.Dst):
			k.Kind = KindToPeer
		default:
			k.Kind = KindFromPort
		}
	case RoleUser:
		k.Kind = KindUserPort
	case RoleTunnel:
		_, here := t.localPort(f.Dst)
		switch own, known := t.OwnID(); {
		case !f.Tunneled || !known:
			return k, false
		case f.VNI.Dst() != own:
			k.Kind = KindRelay
		case f.Stage == StageFirst:
			k.Kind, k.MAC = KindTunnelSource, f.Src
		case here:
			k.Kind = KindDeliver
		default:
			k.Kind = KindFlood
		}
	default:
		return k, false
	}
	return k.normalized(), true
}

// Translate returns the translation of a flow.
func (t *Translator) Translate(k FlowKey) Result {
	switch k.Kind {
	case KindSource:
		return t.localSource(k)
	case KindToPeer:
		return t.toPeer(k)
	case KindFromPort:
		return t.fromPort(k)
	case KindTunnelSource:
		if k.Reflects() {
			return t.reflect(k)
		}
		return t.tunnelSource(k)
	case KindDeliver:
		return t.deliver(k)
	case KindFlood:
		return t.flood(k)
	case KindRelay:
		return t.relay(k)
	case KindUserPort:
		return t.fromUserPort(k)
	}
	return resultStale
}

// OwnID returns the short ID of this peer. ok is false while another peer claims the same ID.
func (t *Translator) OwnID() (id peer.ShortID, ok bool) {
	return t.Forwarder.Routes().ShortID(t.Forwarder.Self())
}

// isRemote reports whether a MAC address is known at another peer.
func (t *Translator) isRemote(m overlay.MAC) bool {
	at, known := t.Forwarder.Station(m)
	return known && at != t.Forwarder.Self()
}

// localPort returns the port of a MAC address that is known at this host.
func (t *Translator) localPort(m overlay.MAC) (port uint32, ok bool) {
	if at, known := t.Forwarder.Station(m); !known || at != t.Forwarder.Self() {
		return 0, false
	}
	port, ok = t.FDB.Port(m)
	return port, ok && t.Ports.Load().isLocal(port)
}

// IsUnicast reports whether a MAC address can be a source address.
func IsUnicast(m overlay.MAC) bool { return !m.IsGroup() && m != overlay.MAC{} }
