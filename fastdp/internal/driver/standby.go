package driver

import (
	"context"
	"time"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
)

// While the driver runs, broadcast ARP has no flows, so that the forwarder can direct each request.
// Standby flows flood ARP while no driver runs. The driver installs them when it stops, and the next
// driver removes them when it revalidates the flows that it has adopted.

const (
	// maxStandbyActions bounds the work of a sweep on hosts with very many ports.
	maxStandbyActions = 1 << 16
	standbyTimeout    = 2 * time.Second
)

// planStandby translates the standby flows. That has to happen ahead of time, because the links close
// at the same moment as the driver stops.
func (s *instance) planStandby(ctx context.Context) {
	keys := map[translate.FlowKey]bool{}
	s.flows.Each(func(k translate.FlowKey, _ *flowtable.Entry) {
		if arp, ok := k.BroadcastARP(); ok {
			keys[arp] = true
		}
	})
	plan, total := map[translate.FlowKey][]translate.Action{}, 0
	for k := range keys {
		actions := s.translator.Translate(k).Actions
		if total += len(actions); total > maxStandbyActions {
			break
		}
		if len(actions) > 0 && len(actions) <= translate.MaxActions {
			plan[k] = actions
		}
	}
	if ctx.Err() == nil {
		s.standby = plan
	}
}

// installStandby installs the flows that the last sweep has planned. It also removes the tunnels of
// evicted peers, which the next driver would otherwise adopt, and ends the reports of idle flows.
// The handlers must have stopped.
func (s *instance) installStandby(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), standbyTimeout)
	defer cancel()
	w, now := newWriter(s.state, s.datapath.conn, s.datapath.index), time.Now()
	s.stopping.Store(true)
	for _, k := range s.flows.Keys() {
		w.dropEvicted(k)
		w.updateReport(k)
		if err := w.flushFull(ctx); err != nil {
			return err
		}
	}
	for k, actions := range s.standby {
		if actions = s.withoutEvicted(k, actions); len(actions) > 0 {
			w.put(k, translate.Result{Actions: actions}, now)
		}
		if err := w.flushFull(ctx); err != nil {
			return err
		}
	}
	return w.flush(ctx)
}
