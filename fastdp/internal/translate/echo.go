package translate

import (
	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/retain"
)

// ReflectorFlow returns the key and the action of the flow that returns the echo frames from a tunnel. ok is
// false if the datapath has no port for the tunnel.
func (t *Translator) ReflectorFlow(r retain.Tunnel) (k FlowKey, a Action, ok bool) {
	port, ok := t.Ports.Load().Tunnels[r.Port]
	vni, outer := NewVNI(r.From, r.To), OuterOf(r.Endpoints)

	k = FlowKey{Kind: KindTunnelSource, Port: port, MAC: r.Echo, VNI: vni.Reversed(), Outer: outer.Reversed()}
	return k, Action{Kind: OutputTunnel, Port: port, VNI: vni, Outer: outer}, ok
}

// Reflects reports whether a flow matches echo frames.
func (k FlowKey) Reflects() bool { return k.Kind == KindTunnelSource && echo.IsReserved(k.MAC) }

// reflect translates a flow that matches echo frames.
func (t *Translator) reflect(k FlowKey) Result {
	r, exists := t.Retained.Load().Reflectors[k.MAC]
	wanted, a, ok := t.ReflectorFlow(r)
	if !exists || !ok || k != wanted {
		return resultStale
	}
	return Result{Actions: []Action{a}}
}
