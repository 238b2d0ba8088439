package driver

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/floodsplit"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// This file handles the frames that flows leave to user space because a next hop uses another overlay.
// Paths can change while such a frame is queued; package floodsplit explains the consequences.

func (s *state) floods() *floodsplit.Table { return s.cfg.Forwarder.Hooks().Floods }

// claimUserPort returns the actions to use for a translation. If the actions flood frames via the user
// port, it tells the switch their hops. If the switch cannot be told yet, upcalls replace the port.
func (s *state) claimUserPort(k translate.FlowKey, actions []translate.Action, now time.Time) []translate.Action {
	i := slices.IndexFunc(actions, func(a translate.Action) bool { return a.Kind == translate.Output && a.Hops != "" })
	if i < 0 {
		return actions
	}

	// A membership report has other hops than the data frames to the same address.
	hops := actions[i].Hops
	if !k.Proto.IsMembership() && s.floods().Claim(k.MAC, hops, now) {
		return actions
	}

	upcall := translate.Action{Kind: translate.Userspace, Port: s.translator.UpcallPID.Load(), Hops: hops}
	return append(slices.Delete(slices.Clone(actions), i, i+1), upcall)
}

// fallback handles a frame that a Userspace action has passed to user space.
func (h *handler) fallback(up *odp.Upcall, f *translate.FrameKey) {
	hops, ours := translate.ParseFallback(up.Userdata)
	decision, ok := h.translator.Decide(f)
	if !ours || !ok {
		h.count.odd.Add(1)
		return
	}

	h.sendFallback(f, decision, hops, up.Packet)
}

// sendFallback sends a frame for a Userspace action, which names hops if it floods the frame.
func (h *handler) sendFallback(f *translate.FrameKey, d vswitch.Decision, hops floodsplit.Hops, packet []byte) {
	t := h.translator
	h.count.foreign.Add(1)

	if hops == "" && d.Hop != 0 {
		// The kernel has not sent the frame, so it has to be sent here even if its hop now has a tunnel.
		if l := t.Forwarder.Link(d.Hop, d.Source, d.Dst); l != nil {
			l.Send([]overlay.Frame{{Data: packet, Src: d.Source, Dst: d.Dst}})
		}
		return
	}

	if hops == "" { // release 0.9 removes the hops from its flows when it stops
		hops = t.UserspaceHops(d, f.Dst)
	}
	if src, known := t.Source(f); known {
		h.floods().Send(src, hops, packet)
	}
}
