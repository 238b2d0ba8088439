package driver

import (
	"context"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// An idle tunnel is hardly probed, and a sweep would take seconds to notice new traffic. An idle flow into
// such a tunnel therefore has a last action that reports its frames. The action is removed when
// the flow becomes busy. The kernel forwards the frames whether or not anybody reads the reports.
//
// A driver that stops removes the action from all flows. Otherwise the kernel would copy every frame of a
// resumed stream in vain.
//
// A driver that crashes cannot do that. The reports therefore have their own socket, which closes with the
// process, so that they cannot displace the frames that wait for the next driver. In a full mesh, a meter also
// limits the copies. It would be too tight for the many idle flows of a sparse mesh.
const (
	reportRate  = 200 // per second
	reportBurst = 64  // twice the neighbours in the largest default full mesh
	reportBatch = 8   // saves memory; each upcall needs a buffer of 68 KiB
)

// setReportMeter creates the meter for the reports. They are not limited if the kernel has no meters.
func (s *instance) setReportMeter(ctx context.Context) {
	meter := odp.MeterInfo{ID: uint32(translate.ReportMeter), Rate: reportRate, Burst: reportBurst}
	err := s.datapath.conn.SetMeter(ctx, s.datapath.index, meter)
	if err != nil {
		s.cfg.Log.Debug("fastdp: reports of idle flows are not rate-limited", "err", err)
	}
	s.hasMeter.Store(err == nil)
}

// reportSocket returns the upcall socket to which a flow should report its frames, or 0.
func (s *state) reportSocket(k translate.FlowKey, e *flowtable.Entry) uint32 {
	busy := e.Recent >= k.BusyFrames()
	if busy || s.stopping.Load() || k.Reflects() || !s.translator.NeedsReports(e.Actions) {
		return 0
	}
	return s.reportPID.Load()
}

// withReport appends the reporting action to the actions of an idle flow that is about to be written.
func (s *state) withReport(k translate.FlowKey, actions []odp.Action) []odp.Action {
	var socket uint32
	s.flows.Update(k, func(e *flowtable.Entry) {
		socket = s.reportSocket(k, e)
		e.ReportsTo = socket
	})
	if socket == 0 {
		return actions
	}

	// The meter drops only what is left of the frame after its outputs.
	if s.hasMeter.Load() && !s.translator.OnDemand() {
		actions = append(actions, translate.ReportMeter)
	}
	return append(actions, translate.ReportUse(socket))
}

// updateReport writes a flow again if it has become idle or busy, or if the driver is stopping.
func (w *writer) updateReport(k translate.FlowKey) {
	var flow flowtable.Entry
	if w.flows.Update(k, func(e *flowtable.Entry) { flow = *e }) && flow.ReportsTo != w.reportSocket(k, &flow) {
		w.replace(k, flow.UFID, flow.Actions)
	}
}

// reported handles a frame that an idle flow has forwarded.
func (h *handler) reported(f *translate.FrameKey) {
	k, _ := h.translator.Classify(f)
	var flow flowtable.Entry
	if !h.flows.Update(k, func(e *flowtable.Entry) { e.Recent++; flow = *e }) {
		return // the flow is held for a peer that has left; the next sweep ends its reports
	}
	h.translator.NoteReport(k, flow.Actions, flow.Recent)
	if flow.Recent == k.BusyFrames() {
		h.Changed(vswitch.Change{Station: k.MAC})
	}
}
