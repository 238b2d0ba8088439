package translate

import (
	"github.com/overweave/overweave/mesh/vswitch"
)

// Translation of frames from ports of this host.

func (t *Translator) localSource(k FlowKey) Result {
	switch {
	case !t.Ports.Load().isLocal(k.Port):
		return resultStale
	case !IsUnicast(k.MAC) || t.isRemote(k.MAC):
		return resultDrop
	}
	switch port, known := t.FDB.Port(k.MAC); {
	case !known && t.FDB.Admits(k.MAC, k.Port):
		return resultStale // the MAC address has just moved to this host; an upcall has to learn its port
	case !known:
		return resultDrop // the port has reached its quota of MAC addresses
	case port != k.Port:
		return resultStale // the MAC address moved; if it moves back, an upcall has to learn that
	}
	return Result{Actions: []Action{{Kind: Recirc, Port: StageLocal}}}
}

func (t *Translator) toPeer(k FlowKey) Result {
	switch at, known := t.Forwarder.Station(k.MAC); {
	case !known:
		return resultUnreachable // its peer may be back soon
	case at == t.Forwarder.Self():
		return resultStale
	}
	d := t.Forwarder.Outbound(k.MAC)
	if user := t.Ports.Load().user; d.Drop == vswitch.DropRestarting && user != 0 {
		return Result{Actions: []Action{{Kind: Output, Port: user}}} // the switch holds the frames
	}
	a, ok := t.toNeighbour(d.Hop, d.Source, d.Dst, fallbackPort)
	if d.Hop == 0 || !ok {
		return resultUnreachable
	}
	return Result{Actions: []Action{a}}
}

func (t *Translator) fromPort(k FlowKey) Result {
	if !t.Ports.Load().isLocal(k.Port) || t.isRemote(k.MAC) {
		return resultStale
	}
	if port, here := t.localPort(k.MAC); here {
		if port == k.Port {
			return Result{}
		}
		return Result{Actions: []Action{{Kind: Output, Port: port}}}
	}
	return t.FloodFromPort(k, t.Forwarder.Outbound(k.MAC))
}

// FloodFromPort translates a decision to flood frames that came from a local port.
func (t *Translator) FloodFromPort(k FlowKey, d vswitch.Decision) Result {
	actions, unreachable := t.toNeighbours(d, k.MAC, fallbackPort)
	return flooded(k, append(t.Ports.Load().outputs(k.Port), actions...), unreachable)
}

// flooded returns the result for frames to a group or to an unknown MAC address.
func flooded(k FlowKey, actions []Action, unreachable bool) Result {
	return Result{
		Actions: actions, Transient: !k.MAC.IsGroup(), Unreachable: unreachable,
		SlowPath: k.needsSlowPath() || len(actions) > MaxActions,
	}
}

// fromUserPort translates frames that user-space overlays deliver to MAC addresses of this host.
func (t *Translator) fromUserPort(k FlowKey) Result {
	ports := t.Ports.Load()
	if ports.ByNumber[k.Port].Role != RoleUser {
		return resultStale
	}
	if port, here := t.localPort(k.MAC); here {
		return Result{Actions: []Action{{Kind: Output, Port: port}}}
	}
	return Result{Actions: ports.outputs(k.Port), Transient: !k.MAC.IsGroup()}
}
