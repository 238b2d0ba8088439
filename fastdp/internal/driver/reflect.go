package driver

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
)

// installReflectors adds the missing flows that reflect echo frames. They cannot wait for an upcall,
// because a neighbour sends echo frames only after this daemon has stopped.
func (r *revalidator) installReflectors(now time.Time) {
	for mac, reflector := range r.translator.Reflectors.All() {
		if k, a, ok := reflector.Flow(mac, r.translator.Ports.Load()); ok && !r.flows.Forwards(k) {
			r.writer.put(k, translate.Result{Actions: []translate.Action{a}}, now)
		}
	}
}

// reflectorOf returns the reflector that an adopted flow implements, if any.
func (r *revalidator) reflectorOf(k translate.FlowKey, actions []translate.Action) (translate.Reflector, bool) {
	if !k.Reflects() || actions[0].Kind != translate.OutputTunnel {
		return translate.Reflector{}, false
	}
	a := actions[0]
	return translate.Reflector{Outer: a.Outer, UDP: r.translator.Ports.Load().ByNumber[a.Port].UDP, VNI: a.VNI}, true
}
