package driver

import (
	"slices"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// dropEvicted removes the tunnels of evicted peers from a flow when the driver stops.
func (w *writer) dropEvicted(k translate.FlowKey) {
	var id odp.UFID
	var left []translate.Action
	changed := false
	w.flows.Update(k, func(e *flowtable.Entry) {
		id, left = e.UFID, w.withoutEvicted(k, e.Actions)
		if changed = len(left) < len(e.Actions); changed {
			e.Actions = left
		}
	})
	switch {
	case changed && len(left) == 0:
		w.remove(k)
	case changed:
		w.replace(k, id, left)
	}
}

// withoutEvicted returns the actions of a flow that neither come from nor lead to an evicted peer.
func (s *state) withoutEvicted(k translate.FlowKey, actions []translate.Action) []translate.Action {
	return slices.DeleteFunc(slices.Clone(actions), func(a translate.Action) bool {
		return s.translator.Evicted(0, k.Outer.Src) || s.translator.Evicted(a.Hop, a.Outer.Dst)
	})
}
