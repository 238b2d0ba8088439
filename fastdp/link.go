package fastdp

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/internal/v1"
	"github.com/overweave/overweave/fastdp/internal/v2"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/internal/link/runner"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// tagInitSARemote tags the control messages for the protection; see section 4 of
	// docs/protocol/weavenet-fastdp.md.
	tagInitSARemote = 1

	maxPendingControl = 8    // queued messages for the protection; more are dropped
	maxControl        = 1024 // maximum size of such a message in bytes
)

// vxlanLink is one end of a VXLAN tunnel between two peers. It implements [overlay.DatapathLink].
type vxlanLink struct {
	// constant
	d      *Datapath
	name   string // of the overlay
	params overlay.Params
	tunnel *translate.Tunnel
	log    *slog.Logger

	sentBefore, receivedBefore overlay.Counter // the shortcut's counters when the link was created

	open          atomic.Bool   // mirrors the protocol's Live, so that Send needs no lock
	encrypted     atomic.Bool   // the present protection has been verified
	unaddressable atomic.Uint64 // frames from or to peers without a short ID
	notOpen       atomic.Uint64 // frames dropped because the link was not open
	refused       atomic.Uint64 // frames that the kernel rejected
	quality       liveness.Gauge

	// used only by the runner's goroutine
	unsent     []byte        // a frame of the protocol that could not be sent yet
	resend     time.Time     // when unsent is tried again
	uses       uint64        // the tunnel's count of uses at the last tick
	proven     bool          // the kernel's packets are known to pass this host's firewall
	retried    bool          // offloads have been turned off because of this link
	protecting time.Time     // when the present protection was requested; zero while there is none
	wait       backoff.Delay // before a failed protection is replaced
	logged     string        // the last failure of a protection, until a protection works

	runner.Runner
	// guarded by Mu, which is not held during calls to other packages
	protocol   link.Protocol
	tester     *v2.Machine // the same as protocol for fastdp2, otherwise nil
	awakeUntil time.Time   // the link does not rest before then; see staysAwake
	protection Protection
	controls   [][]byte  // messages that wait for the protection
	retry      time.Time // when to retry a failed protection, or zero
}

// newLink returns a link of the named overlay between two addresses. The link is inactive until it
// is confirmed.
func newLink(d *Datapath, name string, p overlay.Params, outer translate.Outer, udp uint16) *vxlanLink {
	l := &vxlanLink{
		d: d, name: name, params: p, log: d.log.With("peer", p.Remote.String(), "overlay", name),
		wait: backoff.Delay{Min: minProtectWait, Max: maxProtectWait},
	}
	l.Init()
	l.tunnel = &translate.Tunnel{Owner: &d.translator.Tunnels, Remote: p.Remote, ConnUID: p.ConnUID, Outer: outer, UDP: udp, Receive: l.receive, Deliver: l.deliver}
	l.tunnel.Wake = l.Wake
	l.tunnel.MayEcho = name == nameV2
	_, l.sentBefore, l.receivedBefore = d.shortcutStatus(p.Remote)
	if name == nameV2 {
		l.tester = v2.New(p.ConnUID, d.cfg.MTU, p.FastFailover)
		l.protocol = l.tester
	} else {
		l.protocol = v1.New(p.ConnUID, d.cfg.MTU)
	}
	l.protocol.Link().Remote = netip.AddrPortFrom(outer.Dst, udp)
	l.protocol.Link().ESP = p.Key != nil
	return l
}

// probedLink is a link of fastdp2, which can prove on request that it works.
type probedLink struct{ *vxlanLink }

// Probe implements [overlay.ProbedLink].
func (l probedLink) Probe() { l.Update(l.tester.Verify) }

var (
	_ overlay.DatapathLink = (*vxlanLink)(nil)
	_ overlay.RekeyedLink  = (*vxlanLink)(nil)
	_ translate.TunnelLink = (*vxlanLink)(nil)
	_ overlay.ProbedLink   = probedLink{}
)

// Tunnel implements [translate.TunnelLink].
func (l *vxlanLink) Tunnel() *translate.Tunnel { return l.tunnel }

// SetReceiveOnly implements [overlay.DatapathLink]. The link then gets no reflector, because the host cannot
// send while its daemon is down.
func (l *vxlanLink) SetReceiveOnly() { l.tunnel.ReceiveOnly.Store(true) }

// Confirm implements [overlay.Link].
func (l *vxlanLink) Confirm() {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if l.protocol.Link().Apply(link.Confirm) {
		l.d.addLink(l)
		if l.name == nameV2 {
			l.protocol.Link().Do(link.Effect{Kind: link.SendControl, Tag: v2.TagEchoes, Unsent: func() {}})
		}
		runner.Start(&l.Runner, l.tick, l.carryOut)
	}
}

// Carries implements [overlay.DatapathLink].
func (l *vxlanLink) Carries(src, dst peer.Name) bool {
	_, own := l.d.translator.OwnID()
	_, ok := l.d.translator.VNI(src, dst)
	return own && ok
}

// Send implements [overlay.Link]. It is for the frames that the kernel does not forward by itself.
func (l *vxlanLink) Send(frames []overlay.Frame) {
	if !l.open.Load() || !l.Calls.Begin() {
		l.notOpen.Add(uint64(len(frames)))
		return
	}
	defer l.Calls.End()
	out := packetLists.Get().(*[]translate.Packet)
	defer packetLists.Put(out)
	*out = (*out)[:0]
	for i := range frames {
		vni, ok := l.vni(frames[i].Src, frames[i].Dst)
		if !ok {
			l.unaddressable.Add(1)
			continue
		}
		*out = append(*out, translate.Packet{VNI: vni, Frame: frames[i].Data})
		l.tunnel.Sent.Add(1, uint64(len(frames[i].Data)))
		if !frames[i].Flooded {
			l.tunnel.Use(1)
		} else {
			l.tunnel.Flood()
		}
	}
	if len(*out) > 0 && l.d.driver.Send(l.tunnel, *out) != nil {
		l.refused.Add(uint64(len(*out)))
	}
	clear(*out)
}

var packetLists = sync.Pool{New: func() any { return new([]translate.Packet) }}

// UnicastOnly implements [overlay.DatapathLink].
func (l *vxlanLink) UnicastOnly() bool { return l.d.cfg.Bridge != "" }

// VerifiesEncryption implements [overlay.DatapathLink].
func (l *vxlanLink) VerifiesEncryption() bool { return true }

// vni returns the VNI of frames between two peers. ok is false if a peer has no short ID, or the
// tunnel has no port yet.
func (l *vxlanLink) vni(src, dst peer.Name) (vni translate.VNI, ok bool) {
	vni, known := l.d.translator.VNI(src, dst)
	_, exists := l.d.translator.Ports.Load().Tunnels[l.tunnel.UDP]
	return vni, known && exists
}

// deliver passes frames from the tunnel to the switch, unless the link is closed.
func (l *vxlanLink) deliver(frames []overlay.Frame) {
	if l.Calls.Begin() {
		defer l.Calls.End()
		l.params.Receive(frames)
	}
}

// receive passes a heartbeat, probe or self-test segment to the protocol.
func (l *vxlanLink) receive(frame []byte) {
	alternative := !l.params.FastFailover || l.params.HasAlternative == nil || l.params.HasAlternative()
	l.Update(func(now time.Time) {
		if l.tester != nil {
			l.tester.Alternative = alternative
		}
		l.protocol.Frame(now, frame)
	})
}

// Control implements [overlay.Link].
func (l *vxlanLink) Control(tag byte, payload []byte) {
	l.Update(func(now time.Time) {
		switch {
		case tag == v2.TagEchoes && l.name == nameV2:
			l.tunnel.Echoes.Store(true)
			l.d.keeper.LinkChanged()
		case tag != tagInitSARemote:
			l.protocol.Control(now, tag, payload)
		case l.params.Key != nil && len(payload) <= maxControl && len(l.controls) < maxPendingControl:
			l.controls = append(l.controls, slices.Clone(payload))
		}
	})
}

// Rekey implements [overlay.RekeyedLink].
func (l *vxlanLink) Rekey() {
	l.Mu.Lock()
	protection := l.protection
	l.Mu.Unlock()
	if p, ok := protection.(RekeyedProtection); ok {
		p.Rekey()
	}
}

// Status implements [overlay.Link].
func (l *vxlanLink) Status() overlay.LinkStatus {
	l.Mu.Lock()
	s, protection := l.protocol.Link(), l.protection
	st := overlay.LinkStatus{
		Overlay: l.name, Encrypted: l.encrypted.Load(), Established: s.Answered, MTU: s.MTU, RTT: s.RTT,
		Remote: s.Remote, Sent: l.tunnel.Sent.Load(), Received: l.tunnel.Received.Load(), Drops: map[string]uint64{},
	}
	if s.Err != nil {
		st.Reason, st.HeldDown = s.Err.Error(), errors.Is(s.Err, v2.ErrHeldDown)
	}
	st.Next = l.retry
	if s.IsOnHold() && st.Next.IsZero() {
		st.Next = l.protocol.Next()
	}
	st.Offloads = map[string]string{offloadName: l.describeOffloads()}
	l.Mu.Unlock()
	var sent, received overlay.Counter
	st.KernelPath, sent, received = l.d.shortcutStatus(l.params.Remote)
	st.KernelPathReason = l.d.shortcutReason(l.params.Remote)
	addIncrease(&st.Sent, l.sentBefore, sent)
	addIncrease(&st.Received, l.receivedBefore, received)
	if protection != nil {
		p := protection.Status()
		if st.Encrypted {
			st.Cipher = p.Cipher
		}
		if st.Reason == "" {
			st.Reason = p.Reason
		}
	}
	if st.Reason == "" {
		st.Reason = l.d.driver.Problem()
	}
	for name, n := range map[string]uint64{"no_short_id": l.unaddressable.Load(), "closed": l.notOpen.Load(), "refused": l.refused.Load()} {
		if n > 0 {
			st.Drops[name] = n
		}
	}
	return st
}

// Close implements [overlay.Link].
func (l *vxlanLink) Close() {
	l.Update(func(time.Time) {
		l.protocol.Link().Apply(link.Close)
		l.open.Store(false)
	})
	l.Stop(func() {
		if l.name == nameV2 {
			l.d.preferred.Update(func(m map[uint64]bool) { delete(m, l.params.ConnUID) })
		}
		l.d.driver.ReleaseTunnel(l.tunnel.UDP)
		l.d.removeLink(l)
		l.d.keeper.LinkChanged()
		l.d.driver.Changed(vswitch.Change{})
		l.unprotect()
		l.endTrial()
	})
}
