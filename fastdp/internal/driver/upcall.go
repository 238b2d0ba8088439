package driver

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// slowPathRate limits the frames per second that user space forwards for lack of a permanent flow.
// These are frames to unknown MAC addresses, ARP, IGMP and MLD, and frames from an origin that has
// used up its flow quota. Excess frames are dropped.
const slowPathRate = 16384

// handle processes a batch of upcalls. A concurrent change may invalidate a translation before its
// flow is installed, and the revalidator may miss that flow. So if anything changed during the
// batch, handle translates the new flows again.
func (h *handler) handle(ctx context.Context, upcalls []odp.Upcall) error {
	now, generation := time.Now(), h.changes.generation.Load()
	for i := range upcalls {
		if upcalls[i].Datapath == h.writer.index {
			h.upcall(&upcalls[i], now)
		}
	}
	put := h.writer.puts()
	if err := h.writer.flush(ctx); err != nil {
		return err
	}
	for h.changes.generation.Load() != generation && len(put) > 0 {
		generation = h.changes.generation.Load()
		for _, o := range put {
			h.repeat(o, now)
		}
		put = h.writer.puts()
		if err := h.writer.flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// repeat retranslates a flow that was installed during a concurrent change, and corrects it.
func (h *handler) repeat(o op, now time.Time) {
	r := h.translator.Translate(o.key)
	r.Actions = h.claimUserPort(o.key, r.Actions, now)

	switch {
	case r.Stale || r.SlowPath:
		h.flows.Forget(o.key)
		h.writer.delete(o.ufid) // the revalidator may have removed it from the table before the kernel had it
	case !translate.SameActions(r.Actions, o.actions):
		h.writer.put(o.key, r, now)
	}
}

func (h *handler) upcall(up *odp.Upcall, now time.Time) {
	f, ok := translate.ParseFrame(up.Key)
	switch {
	case !ok:
		h.count.odd.Add(1)
	case up.Kind == odp.ActionUpcall && translate.IsReport(up.Userdata):
		h.reported(&f)
	case up.Kind == odp.ActionUpcall:
		h.fallback(up, &f)
	case f.Tunneled && link.Unaddressed(up.Packet):
		h.count.heartbeats.Add(1)
		h.heartbeat(&f, up.Packet)
	case f.Tunneled && echo.IsReserved(f.Src):
		h.keeper.Echoed(up.Packet)
	default:
		h.count.misses.Add(1)
		h.miss(up, f, now)
	}
}

// miss installs the flows for a frame and forwards the frame. It follows the recirculation from the
// source flow to the destination flow in user space, which saves a second upcall.
func (h *handler) miss(up *odp.Upcall, f translate.FrameKey, now time.Time) {
	t := h.translator
	for {
		k, ok := t.Classify(&f)
		if !ok {
			h.count.odd.Add(1)
			return
		}
		if translate.IsUnicast(k.MAC) && k.Kind.MatchesSource() && !h.admit(k, up.Packet, now) {
			return
		}

		r := t.Translate(k)
		if h.followTunnel(up, &f, k, r, now) {
			return
		}
		r.Actions = h.claimUserPort(k, r.Actions, now)
		if !r.SlowPath && !r.Stale {
			if h.flows.HasRoom(k, r.Transient, h.cfg.MaxFlows) {
				h.writer.put(k, r, now)
			} else {
				h.count.noRoom.Add(1)
				r.Transient = true
			}
		}
		if len(r.Actions) == 1 && r.Actions[0].Kind == translate.Recirc {
			f.Stage = odp.RecircID(r.Actions[0].Port)
			continue
		}
		h.forward(up, &f, k, r, now)
		return
	}
}

// followTunnel forwards a frame by the flow for its destination if that flow leads into a tunnel but differs from
// the translation r. It reports whether it has.
//
// The first frame of a container misses only its source flow. If the destination's daemon is down, installing r
// would remove the retained tunnel, and cut off all other containers too.
func (h *handler) followTunnel(up *odp.Upcall, f *translate.FrameKey, k translate.FlowKey, r translate.Result, now time.Time) bool {
	toUnknown := k.Kind == translate.KindFromPort && r.Transient
	if k.Kind != translate.KindToPeer && !toUnknown {
		return false
	}

	toPeer := translate.FlowKey{Kind: translate.KindToPeer, MAC: k.MAC, VLANs: k.VLANs}
	actions := h.flows.IntoTunnel(toPeer)
	if actions == nil || translate.SameActions(actions, r.Actions) {
		return false
	}
	h.forward(up, f, toPeer, translate.Result{Actions: actions}, now)
	return true
}

// forward applies a flow's actions to the frame that caused the upcall. It also does the work that
// the kernel cannot do: multicast snooping, address resolution and routing ICMP errors.
func (h *handler) forward(up *odp.Upcall, f *translate.FrameKey, k translate.FlowKey, r translate.Result, now time.Time) {
	t := h.translator
	decision, ok := t.Decide(f)
	actions := r.Actions
	switch {
	case k.Proto.IsMembership():
		h.count.memberships.Add(1)
		decision, ok = t.Snoop(f, up.Packet, now)
		if k.Kind == translate.KindFromPort {
			actions = t.FloodFromPort(k, decision).Actions
		} else {
			actions = t.FloodFromTunnel(k, decision).Actions
		}
	case k.Kind == translate.KindRelay && r.SlowPath:
		actions = h.returned(f, up.Packet)
	case k.Kind == translate.KindTunnelSource && r.Reversed:
		actions = t.DeliverStray(f.Dst)
	case ok:
		decision, actions = t.Resolve(k, up.Packet, decision, actions, now)
	}
	actions = h.claimUserPort(k, actions, now)
	if decision.Hop != 0 && k.IsResolution() { // the request has become a unicast frame
		k = translate.FlowKey{Kind: translate.KindToPeer, MAC: overlay.MAC(up.Packet)}
	}
	t.NoteUse(k, actions, 1)
	if len(actions) > 0 && (r.Transient || r.SlowPath) && !h.slowPath.Allow(f.Origin(), now) {
		h.count.limited.Add(1)
		return
	}
	if i := slices.IndexFunc(actions, func(a translate.Action) bool { return a.Kind == translate.Userspace }); i >= 0 {
		if ok {
			h.sendFallback(f, decision, actions[i].Hops, up.Packet)
		}
		actions = slices.Delete(slices.Clone(actions), i, i+1)
	}
	for part := range slices.Chunk(actions, translate.MaxActions) {
		h.writer.execute(up, translate.Encode(part))
	}
}

// returned handles a frame that a tunnel returned to us: an ICMP message about a packet that was too big, or a loop.
func (h *handler) returned(f *translate.FrameKey, packet []byte) []translate.Action {
	actions, ok := h.translator.PacketTooBig(f, packet)
	switch {
	case ok:
		h.count.tooBig.Add(1)
	case !translate.IsPacketTooBig(packet):
		h.count.loops.Add(1)
	}
	return actions
}

// heartbeat passes a link protocol frame to the link that it names, provided that the frame has the
// outer addresses of that link.
func (h *handler) heartbeat(f *translate.FrameKey, packet []byte) {
	uid, ok := h.cfg.ConnUID(packet)
	if !ok {
		return
	}
	if t := h.translator.Tunnels.Connection(uid); t != nil && t.Outer == f.Outer.Reversed() {
		t.Receive(packet)
	}
}
