package driver

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// adopt takes over the flows of a previous run. They stay unchanged until the mesh has reconnected
// and they can be revalidated, or until their tunnels are no longer retained. Flows that are not ours,
// or whose ports are gone, are deleted.
func (r *revalidator) adopt(ctx context.Context) error {
	now := time.Now()
	var orphans []odp.Flow
	var adopted []translate.FlowKey
	var tunnels []retain.Remnant
	for f, err := range r.datapath.conn.Flows(ctx, r.datapath.index, odp.DumpOptions{}) {
		if err != nil && f.UFID == "" {
			return err
		}
		f = r.datapath.withActions(ctx, f)
		k, isOurs := translate.ParseFlow(f.Match, f.UFID)
		actions, readable := translate.ParseActions(f.Actions)
		if err != nil || !isOurs || !readable || r.cfg.Retention.Hold == 0 || !r.translator.Ports.Load().CanAdopt(k, actions) {
			orphans = append(orphans, f)
			continue
		}
		r.flows.Adopt(k, actions, f.Stats, now)
		adopted = append(adopted, k)
		tunnels = append(tunnels, r.remnants(k, actions)...)

		// After a crash, a flow may still report its frames to a socket that is closed.
		if len(f.Actions) != len(translate.Encode(actions)) {
			r.writer.replace(k, f.UFID, actions)
		}
	}
	r.keeper.Adopt(tunnels)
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

// remnants returns the tunnels that an adopted flow receives from or sends into.
func (r *revalidator) remnants(k translate.FlowKey, actions []translate.Action) (found []retain.Remnant) {
	if k.FromTunnel() {
		found = append(found, retain.Remnant{Tunnel: retain.Tunnel{Key: r.translator.Ingress(k)}})
	}

	for _, a := range actions {
		if a.Kind != translate.OutputTunnel {
			continue
		}

		tunnel := retain.Tunnel{Key: r.translator.Egress(a)}
		if k.Reflects() {
			tunnel.Echo, tunnel.From = k.MAC, a.VNI.Src()
		}
		found = append(found, retain.Remnant{Tunnel: tunnel, Sends: true})
	}
	return found
}

// awaitsMesh reports whether a flow is adopted and has to stay as it is, because its short IDs cannot be mapped
// to peers yet. Once they can, it passes the flow's MAC address to the Forwarder.
func (r *revalidator) awaitsMesh(k translate.FlowKey, now time.Time) bool {
	var adopted []translate.Action
	r.flows.Update(k, func(e *flowtable.Entry) {
		if e.Adopted && !k.Reflects() {
			adopted = e.Actions
		}
	})
	if adopted == nil || r.translator.LearnAdopted(k, adopted, now) {
		return false
	}

	ended := func(a translate.Action) bool { return !r.translator.Leads(a) }
	return r.translator.Accepts(k) && !slices.ContainsFunc(adopted, ended)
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
