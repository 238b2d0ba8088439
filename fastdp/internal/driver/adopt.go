package driver

import (
	"context"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// adopt takes over the flows of a previous run. They stay unchanged until the mesh has reconnected
// and they can be revalidated, or until the hold time expires. Flows that are not ours, or whose
// ports are gone, are deleted.
func (r *revalidator) adopt(ctx context.Context) error {
	now := time.Now()
	r.adopting = now.Add(r.cfg.Hold)
	var orphans []odp.Flow
	var adopted []translate.FlowKey
	reflectors := map[overlay.MAC]translate.Reflector{}
	for f, err := range r.datapath.conn.Flows(ctx, r.datapath.index, odp.DumpOptions{}) {
		if err != nil && f.UFID == "" {
			return err
		}
		f = r.datapath.withActions(ctx, f)
		k, isOurs := translate.ParseFlow(f.Match, f.UFID)
		actions, readable := translate.ParseActions(f.Actions)
		if err != nil || !isOurs || !readable || r.cfg.Hold == 0 || !r.translator.Ports.Load().CanAdopt(k, actions) {
			orphans = append(orphans, f)
			continue
		}
		r.flows.Adopt(k, actions, f.Stats, now)
		adopted = append(adopted, k)
		if reflector, ok := r.reflectorOf(k, actions); ok {
			reflectors[k.MAC] = reflector
		}
		// The flows of earlier releases do not clear the packet mark, and a busy flow never expires.
		if len(f.Actions) != len(translate.Encode(actions)) {
			r.writer.replace(k, f.UFID, actions)
		}
	}
	r.translator.AdoptReflectors(reflectors)
	r.count.flowsAdopted.Add(uint64(len(adopted)))
	for _, k := range adopted {
		if k.Kind == translate.KindSource {
			r.learn(k, now)
		}
	}
	for _, f := range orphans {
		r.writer.deleteFlow(f)
		if err := r.writer.flushFull(ctx); err != nil {
			return err
		}
	}
	r.count.flowsOrphaned.Add(uint64(len(orphans)))
	return r.writer.flush(ctx)
}

// withActions returns a dumped flow with its actions. The kernel omits long action lists from a
// dump, so they must be fetched separately.
func (k *kernel) withActions(ctx context.Context, f odp.Flow) odp.Flow {
	if f.ActionsOmitted {
		if whole, err := k.conn.GetFlow(ctx, k.index, f); err == nil {
			return whole
		}
	}
	return f
}
