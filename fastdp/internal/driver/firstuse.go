package driver

import (
	"slices"

	"github.com/overweave/overweave/fastdp/internal/flowtable"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// A sparse mesh or a leaf hardly probes an idle tunnel, and a sweep would take seconds to notice new traffic. An
// idle flow into a tunnel therefore has a last action that reports its frames. The action is removed when
// the flow becomes busy. The kernel forwards the frames whether or not anybody reads the reports.
//
// A driver that stops removes the action from all flows. Otherwise the kernel would copy every frame of a
// resumed stream in vain, and after a rollback release 0.4 would delete the flows instead of adopting them.

// reportSocket returns the upcall socket to which a flow should report its frames, or 0.
func (s *state) reportSocket(k translate.FlowKey, e *flowtable.Entry) uint32 {
	intoTunnel := func(a translate.Action) bool { return a.Kind == translate.OutputTunnel }
	if s.stopping.Load() || e.Recent >= k.BusyFrames() || k.Reflects() || !s.translator.Rests() || !slices.ContainsFunc(e.Actions, intoTunnel) {
		return 0
	}
	return s.translator.UpcallPID.Load()
}

// withReport appends the reporting action to the actions of an idle flow that is about to be written.
func (s *state) withReport(k translate.FlowKey, actions []odp.Action) []odp.Action {
	s.flows.Update(k, func(e *flowtable.Entry) {
		e.ReportsTo = s.reportSocket(k, e)
		if e.ReportsTo != 0 {
			actions = append(actions, translate.ReportUse(e.ReportsTo))
		}
	})
	return actions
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
		h.Changed(overlay.Change{Station: k.MAC})
	}
}
