package translate

import (
	"slices"

	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/odp"
)

// Action is one step that a flow applies to a frame. Unlike an [odp.Action], it is comparable, and
// a single Action both sets the tunnel header and outputs to the tunnel port.
type Action struct {
	Kind  ActionKind
	Port  uint32 // Output, OutputTunnel: port of the datapath; Userspace: upcall socket; Recirc: stage
	VNI   VNI    // OutputTunnel
	Outer Outer  // OutputTunnel

	// For OutputTunnel, Hop is the neighbour at the other end of the tunnel, and Dst is the peer
	// where frames leave the overlay. The kernel does not store these names.
	Hop, Dst peer.Name

	// Hops is set on the action that passes flooded frames to user space, and names the neighbours to
	// which user space sends them. The kernel stores it for Userspace, but not for an Output to the
	// user port.
	Hops floodsplit.Hops
}

// ActionKind is the type of an Action.
type ActionKind uint8

const (
	Output       ActionKind = iota + 1 // to a local port
	OutputTunnel                       // to a neighbour
	Userspace                          // upcall, for neighbours that only another overlay reaches
	Recirc                             // to the flows of another stage
)

const (
	// fallbackMark starts the userdata of our userspace actions, which the kernel returns with the
	// upcall. The action's Hops follow it.
	fallbackMark = 1
	// reportMark is the userdata of [ReportUse].
	reportMark = 2

	// ReportMeter is the meter that limits the rate of [ReportUse], if it precedes that action.
	ReportMeter odp.Meter = 1

	// MaxActions is the maximum number of actions in a flow or an execute request. It keeps their
	// netlink attribute within 64 KiB, even with IPv6 addresses. Frames that need more actions take
	// the slow path, which splits the list over several requests.
	MaxActions = 600

	tunnelTTL = 64
)

// ParseFallback returns the Hops of the Userspace action that has caused an upcall. ok is false if the
// userdata does not come from such an action.
func ParseFallback(userdata []byte) (hops floodsplit.Hops, ok bool) {
	if len(userdata)%peer.NameSize != 1 || userdata[0] != fallbackMark {
		return "", false
	}

	return floodsplit.Hops(userdata[1:]), true
}

// ReportUse returns an action that copies a flow's frames to an upcall socket. It has no effect on
// forwarding, so ParseActions skips it.
func ReportUse(socket uint32) odp.Action { return odp.Userspace{PID: socket, Data: []byte{reportMark}} }

// IsReport reports whether the userdata of an upcall comes from [ReportUse].
func IsReport(userdata []byte) bool { return len(userdata) == 1 && userdata[0] == reportMark }

// IsDirect reports whether the action sends frames straight to their destination peer, without a relay.
func (a Action) IsDirect() bool { return a.Hop != 0 && a.Hop == a.Dst }

// Same reports whether two actions are equal in the fields that the kernel stores.
func (a Action) Same(b Action) bool {
	if a.Kind == Userspace && a.Hops != b.Hops {
		return false
	}

	return a.Kind == b.Kind && a.Port == b.Port && a.VNI == b.VNI && a.Outer == b.Outer
}

// SameActions reports whether two lists are equal according to [Action.Same].
func SameActions(a, b []Action) bool { return slices.EqualFunc(a, b, Action.Same) }

// Encode returns the actions of the kernel for a list. If the list has an output, they first clear the
// packet mark. A tunnel packet would otherwise inherit the mark of its frame and could take a different
// route than the probes, and a received frame would inherit the mark of its tunnel packet.
func Encode(actions []Action) []odp.Action {
	list := make([]odp.Action, 0, len(actions)+2)
	if slices.ContainsFunc(actions, func(a Action) bool { return a.Kind == Output || a.Kind == OutputTunnel }) {
		list = append(list, odp.Set{Key: odp.SkbMark(0)})
	}
	for _, a := range actions {
		switch a.Kind {
		case Output:
			list = append(list, odp.Output(a.Port))
		case OutputTunnel:
			list = append(list, SetTunnel(a.VNI, a.Outer), odp.Output(a.Port))
		case Userspace:
			list = append(list, odp.Userspace{PID: a.Port, Data: append([]byte{fallbackMark}, a.Hops...)})
		case Recirc:
			list = append(list, odp.Recirc(a.Port))
		}
	}
	return list
}

// SetTunnel returns the kernel action that sets a frame's tunnel header. An output to the tunnel
// port must follow it.
func SetTunnel(id VNI, o Outer) odp.Action {
	return odp.Set{Key: odp.Tunnel{ID: uint64(id), Src: o.Src, Dst: o.Dst, TTL: tunnelTTL, Flags: odp.TunnelKey | odp.TunnelDF}}
}

// ParseActions reverses Encode; ok is false if the list is not one of ours.
func ParseActions(list []odp.Action) (actions []Action, ok bool) {
	for i := 0; i < len(list); i++ {
		switch a := list[i].(type) {
		case odp.Output:
			actions = append(actions, Action{Kind: Output, Port: uint32(a)})
		case odp.Recirc:
			actions = append(actions, Action{Kind: Recirc, Port: uint32(a)})
		case odp.Meter:
			if a != ReportMeter {
				return nil, false
			}
		case odp.Userspace:
			if IsReport(a.Data) {
				continue
			}
			hops, ours := ParseFallback(a.Data)
			if !ours {
				return nil, false
			}
			actions = append(actions, Action{Kind: Userspace, Port: a.PID, Hops: hops})
		case odp.Set:
			if i == 0 && a.Key == odp.Key(odp.SkbMark(0)) { // see Encode
				continue
			}
			if i++; i == len(list) {
				return nil, false
			}
			output, ok := parseTunnel(a, list[i])
			if !ok {
				return nil, false
			}
			actions = append(actions, output)
		default:
			return nil, false
		}
	}
	return actions, true
}

// parseTunnel converts a SetTunnel action and the output that follows it to an OutputTunnel action.
func parseTunnel(set odp.Set, next odp.Action) (a Action, ok bool) {
	t, isTunnel := set.Key.(odp.Tunnel)
	output, isOutput := next.(odp.Output)
	if !isTunnel || !isOutput || t.ID > maxVNI || t.Flags != odp.TunnelKey|odp.TunnelDF || t.TTL != tunnelTTL || t.TOS != 0 {
		return Action{}, false
	}
	return Action{Kind: OutputTunnel, Port: uint32(output), VNI: VNI(t.ID), Outer: Outer{t.Src, t.Dst}}, true
}
