package driver

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
)

// installReflectors adds the missing flows that reflect echo frames. They cannot wait for an upcall,
// because a neighbour sends echo frames only after this daemon has stopped.
func (r *revalidator) installReflectors(now time.Time) {
	for _, tunnel := range r.translator.Retained.Load().Reflectors {
		if k, a, ok := r.translator.ReflectorFlow(tunnel); ok && !r.flows.Forwards(k) {
			r.writer.put(k, translate.Result{Actions: []translate.Action{a}}, now)
		}
	}
}
