package fastdp

import (
	"errors"
	"time"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	unsentRetry = 100 * time.Millisecond // for frames that cannot be sent yet

	// floodAwake is how long a single flooded frame keeps a tunnel of a full mesh awake. It outlasts a burst of
	// probes, but not by much, because even idle hosts flood frames such as IPv6 router solicitations.
	floodAwake = time.Second

	// The wait after a protection has failed doubles each time, unless the protection worked for maxProtectWait.
	minProtectWait = time.Second
	maxProtectWait = time.Minute
)

// tick handles the timers of the protocol and of the protection. See [runner.Start].
func (l *vxlanLink) tick(now time.Time, buf []link.Effect) ([]link.Effect, time.Time) {
	s := l.protocol.Link()
	l.tickProtection(now)
	l.proven = s.Answered
	if l.tester != nil {
		l.pace(now)
		l.proven = l.tester.Proven()
	}
	if l.unsent != nil && !now.Before(l.resend) {
		s.Do(link.Effect{Kind: link.SendFrame, Frame: l.unsent})
	}
	l.protocol.Tick(now)
	if l.tester != nil {
		l.quality.Set(l.tester.Quality())
		l.tunnel.RTT.Store(int64(s.RTT))
		l.setSilent(l.tester.Silent(now))
	}
	next := l.protocol.Next()
	switch {
	case s.State() == link.Suspended:
		next = l.retry
	case l.unsent != nil && (next.IsZero() || l.resend.Before(next)):
		next = l.resend
	}
	return s.Effects(buf), next
}

// setSilent records whether the peer's daemon has stopped answering probes.
func (l *vxlanLink) setSilent(silent bool) {
	was := l.tunnel.Silent.Swap(silent)
	if was != silent {
		l.d.keeper.LinkChanged()
	}
}

// pace tells the fastdp2 protocol about the tunnel's traffic since the last tick, which determines
// the probe rate. The caller holds Mu.
func (l *vxlanLink) pace(now time.Time) {
	t, m := l.tunnel, l.tester
	m.Carried(t.Sent.Load().Bytes, t.Received.Load().Bytes)

	uses := t.Uses.Load()
	frames := uses - l.uses
	l.uses = uses

	var rest time.Duration
	if l.params.IdleInterval != nil {
		rest = l.params.IdleInterval(frames > 0 || m.IsBusy(now))
	}
	onDemand := l.d.translator.OnDemand()
	if !onDemand && l.staysAwake(now) {
		rest = 0
	}

	resting := m.Rest(now, rest)
	m.Used(now, frames, l.useSpan())
	t.Resting.Store(resting && !m.IsBusy(now))
	t.Idle.Store(l.params.FastFailover && !m.IsBusy(now))

	// The flag stays set while a probe is pending, so that a stream does not wake the link with every frame.
	if onDemand && !m.OwesProbe() && t.Flooded.Swap(false) {
		m.Flooded()
	}
	if t.Dropping.Swap(false) {
		m.Doubt()
	}
}

// useSpan returns for how long frames count as current traffic: until the next sweep has updated the counters.
func (l *vxlanLink) useSpan() time.Duration { return l.d.cfg.Sweep * 3 / 2 }

// staysAwake reports whether a tunnel of a full mesh needs its normal heartbeat although it carries no unicast
// frames. The caller holds Mu.
//
// A flood enters all tunnels of the host at once, so it never causes more probes than the heartbeat.
func (l *vxlanLink) staysAwake(now time.Time) bool {
	switch t := l.tunnel; {
	case now.Before(l.awakeUntil): // the flags stay set, so that a stream does not wake the link with every frame
	case t.Streaming.Swap(false):
		l.awakeUntil = now.Add(l.useSpan())
	case t.Flooded.Swap(false):
		l.awakeUntil = now.Add(floodAwake)
	default:
		return t.Unreported.Load()
	}
	return true
}

// tickProtection takes the next step in the life of the protection: it sets the protection up, passes
// messages to it, and replaces it some time after it has failed. The caller holds Mu.
func (l *vxlanLink) tickProtection(now time.Time) {
	s := l.protocol.Link()
	if !l.retry.IsZero() && !now.Before(l.retry) {
		l.retry = time.Time{}
		s.Apply(link.Retry)
	}
	switch state := s.State(); {
	case l.protecting.IsZero():
		if state == link.Securing || state == link.Resecuring {
			l.protecting = now
			s.Do(link.Effect{Kind: link.Protect, Again: state == link.Resecuring})
		}
	case state == link.Suspended:
		if now.Sub(l.protecting) >= maxProtectWait {
			l.wait.Reset()
		}
		l.protecting, l.retry = time.Time{}, now.Add(l.wait.Next())
		s.Do(link.Effect{Kind: link.Unprotect, Err: s.Err})
	case len(l.controls) > 0:
		s.Do(link.Effect{Kind: link.ControlProtection, Payload: l.controls[0]})
		l.controls = l.controls[1:]
	}
}

// protect sets up the protection of the tunnel. The link is used once the protection is reported to be ready.
func (l *vxlanLink) protect(again bool) {
	if !again {
		l.d.driver.Changed(vswitch.Change{}) // frames from the tunnel are accepted from now on
	}
	p := l.d.cfg.Protector
	if p == nil {
		l.protected(nil)
		return
	}
	t := Tunnel{
		Self: l.params.Self, Remote: l.params.Remote, Local: l.tunnel.Outer.Src, RemoteAddr: l.tunnel.Outer.Dst, Port: l.tunnel.UDP,
		Outbound: l.params.Outbound, ConnUID: l.params.ConnUID, Key: l.params.Key, Rekeys: l.name == nameV2, Again: again,
	}
	var protection Protection
	var err error
	if t.Key == nil {
		protection, err = p.Allow(t)
	} else {
		send := func(payload []byte) error { return l.params.SendControl(tagInitSARemote, payload) }
		protection, err = p.Protect(t, send, l.protected)
	}
	if err != nil {
		l.protected(err)
		return
	}
	l.Mu.Lock()
	l.protection = protection
	l.Mu.Unlock()
	if t.Key == nil {
		l.protected(nil)
	}
}

// verify checks that the probes were encrypted, and otherwise suspends the link.
func (l *vxlanLink) verify() {
	var err error
	switch p := l.protection.(type) {
	case nil:
		err = errors.New("the tunnel is not protected")
	case VerifiedProtection:
		err = p.Verify()
	}
	l.encrypted.Store(err == nil)
	if err == nil {
		l.logged = ""
		return
	}
	l.protected(err)
	// The next queued effect may report that the link is established. Put the link on hold first,
	// so that the mesh does not start to use it.
	l.params.Report(overlay.Event{Kind: overlay.OnHold, Err: err})
}

// unprotect ends the protection, if there is one.
func (l *vxlanLink) unprotect() {
	l.encrypted.Store(false)
	l.Mu.Lock()
	protection := l.protection
	l.protection = nil
	l.Mu.Unlock()
	if protection != nil {
		protection.Close()
		// The mesh knows the addresses only of its neighbours, and this may be the tunnel of a session.
		if p, ok := l.d.cfg.Protector.(EvictingProtector); ok && l.d.translator.Evicted(l.params.Remote, l.tunnel.Outer.Dst) {
			p.Evict(l.tunnel.Outer.Dst)
		}
	}
}

// protected handles a report from the protection: nil if it is ready, or the reason for its failure.
func (l *vxlanLink) protected(err error) {
	l.Update(func(now time.Time) {
		s := l.protocol.Link()
		switch {
		case errors.Is(err, ErrNewConnection):
			s.Abandon(err)
		case err != nil:
			s.Suspend(err)
		case s.Apply(link.Secure):
			l.protocol.Start(now)
		}
		l.open.Store(s.Live())
	})
}

// carryOut performs an effect of the protocol. A frame that cannot be sent yet is retried until a
// newer frame replaces it.
func (l *vxlanLink) carryOut(e link.Effect) {
	switch e.Kind {
	case link.SendFrame:
		l.unsent = nil
		if !l.sendFrame(e.Frame) {
			l.unsent, l.resend = e.Frame, time.Now().Add(unsentRetry)
		}
	case link.SendControl:
		if err := l.params.SendControl(e.Tag, e.Payload); err != nil {
			l.log.Debug("fastdp: control message not sent", "tag", e.Tag, "err", err)
			l.Mu.Lock()
			e.Unsent()
			l.Mu.Unlock()
		}
	case link.Report:
		if e.Event.Kind == overlay.Healthy && !l.open.Load() {
			return // the protection has failed since
		}
		first := e.Event.Kind == overlay.Established && !l.tunnel.Established.Swap(true)
		l.params.Report(e.Event)
		if first {
			l.d.keeper.LinkChanged()
		}
		if first && l.UnicastOnly() {
			l.d.driver.Changed(vswitch.Change{}) // the bridge offloads only to established tunnels
		}
	case link.ReportLoss:
		if l.params.ReportLoss != nil {
			l.params.ReportLoss(e.Lossy)
		}
	case link.SendTest:
		l.sendTest(e)
	case link.ConcludeTest:
		l.concludeTest(e.Err)
	case link.Protect:
		l.protect(e.Again)
	case link.ControlProtection:
		if l.protection != nil { // nil if setting it up has failed
			l.protection.Control(e.Payload)
			l.testNewKey()
		}
	case link.VerifyProtection:
		l.verify()
	case link.Unprotect:
		if text := e.Err.Error(); text != l.logged {
			l.logged = text
			l.log.Warn("fastdp: tunnel not protected", "err", e.Err, "retry", time.Until(l.retry).Round(time.Second))
		}
		l.unprotect()
	}
}

// sendFrame sends a frame of the protocol. It returns false if the peers have no short IDs yet, or the datapath has no port.
func (l *vxlanLink) sendFrame(frame []byte) bool {
	if !l.open.Load() {
		return true // the protection has failed since: the frame is lost
	}
	vni, ok := l.vni(l.params.Self, l.params.Remote)
	if !ok {
		return false
	}
	if err := l.d.driver.Send(l.tunnel, []translate.Packet{{VNI: vni, Frame: frame, AsOffloaded: !l.proven}}); err != nil {
		l.log.Debug("fastdp: heartbeat not sent", "err", err)
	}
	return true
}
