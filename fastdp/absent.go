package fastdp

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/internal/v2"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// maxPendingEchoes limits the received echo frames that wait to be handled. Further frames are dropped.
const maxPendingEchoes = 256

// Forwards reports whether the kernel of a peer still forwards frames although the peer's daemon is
// unreachable, because it has stopped, crashed or frozen. It takes no lock.
//
// The evidence is an echo frame that the peer's kernel reflects through the tunnel. The result becomes
// true at most one round trip after the direct path to the peer has stopped working. It becomes false within
// 0.7 s after the peer's host has failed, and when the tunnel is removed; see [Config.Hold].
//
// The result is always false for a peer without a direct tunnel, for Weave Net, and for Overweave 0.6
// and earlier.
func (d *Datapath) Forwards(name peer.Name) bool {
	_, answers := d.translator.EchoAnswer(name)
	return answers
}

// absentPeers watches the hosts whose daemon is gone, or does not answer, while a tunnel still leads to them.
type absentPeers struct {
	d        *Datapath
	changed  chan struct{} // a tunnel or a route has changed
	received chan [v2.MinProbe]byte

	// These fields belong to run.
	echoes map[overlay.MAC]*v2.Echo
	lost   map[overlay.MAC]time.Time // since when no direct path to a peer works
	silent map[peer.Name]bool        // the peers that do not answer the probes of an open link
}

func newAbsentPeers(d *Datapath) *absentPeers {
	return &absentPeers{
		d: d, changed: make(chan struct{}, 1), received: make(chan [v2.MinProbe]byte, maxPendingEchoes), echoes: map[overlay.MAC]*v2.Echo{},
	}
}

func (a *absentPeers) wake() { chans.Wake(a.changed) }

// setSilent records whether the daemon at the other end of a tunnel has stopped answering probes. It does not block.
func (a *absentPeers) setSilent(t *translate.Tunnel, silent bool) {
	was := t.Silent.Swap(silent)
	if was != silent {
		a.wake()
	}
}

// receive takes a frame with an echo address that the kernel has not reflected. It does not block.
func (a *absentPeers) receive(frame []byte) {
	if _, ok := v2.EchoedBy(frame); !ok {
		return
	}
	select {
	case a.received <- [v2.MinProbe]byte(frame):
	default:
	}
}

// run maintains the reflectors and sends echo frames until ctx is done.
func (a *absentPeers) run(ctx context.Context) {
	defer a.d.translator.SetEchoAnswers(nil)
	defer a.d.cfg.Forwarder.Watch(func(c overlay.Change) {
		if c == (overlay.Change{}) {
			a.wake()
		}
	})()
	sweep := time.Tick(a.d.cfg.Sweep)
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-sweep:
			a.renewHolds()
			a.update(time.Now())
		case <-a.changed:
			a.update(time.Now())
		case frame := <-a.received:
			a.handle(frame[:], time.Now())
		case <-due:
		}
		due = nil
		if next := a.tick(time.Now()); !next.IsZero() {
			due = time.After(time.Until(next))
		}
	}
}

// renewHolds implements [Config.HostExists].
func (a *absentPeers) renewHolds() {
	exists := a.d.cfg.HostExists
	if exists == nil {
		exists = func(netip.Addr) bool { return false }
	}
	for _, addr := range a.d.translator.RenewHolds(exists, time.Now()) {
		if p, ok := a.d.cfg.Protector.(RenewingProtector); ok {
			p.RenewHold(addr)
		}
	}
}

// update keeps an Echo for each peer that has a reflector, and is unreachable or about to become so.
func (a *absentPeers) update(now time.Time) {
	t, f := a.d.translator, a.d.cfg.Forwarder
	if t.UpdateReflectors(a.d.cfg.Hold, now) {
		a.d.driver.Changed(overlay.Change{})
	}

	a.updateSilent()

	echoes, lost := map[overlay.MAC]*v2.Echo{}, map[overlay.MAC]time.Time{}
	for mac, r := range t.Reflectors.All() {
		var best overlay.Path
		if name, known := f.Routes().Named(r.VNI.Dst()); known && translate.EchoMAC(name) == mac {
			best = f.Path(name).Best
		}

		// If a link is about to go on hold, the echoes decide whether its frames move to a relay.
		needed := a.silent[r.Peer] && a.usesTunnel(r.Peer)
		if !best.Works || best.Via != 0 {
			// A relay counts only after the routes have settled, because it may not have noticed yet
			// that the peer's daemon has crashed.
			lost[mac] = cmp.Or(a.lost[mac], now)
			needed = !best.Works || now.Sub(lost[mac]) < translate.SettleTime
		}
		if !needed {
			continue
		}

		echoes[mac] = a.echoes[mac]
		if echoes[mac] == nil {
			echoes[mac] = v2.NewEcho(translate.EchoMAC(f.Self()), mac, now)
		}
	}
	a.echoes, a.lost = echoes, lost
}

// updateSilent finds the peers that answer no probes, and updates the kernel if frames may now have to leave
// a tunnel that the routes avoid. See [translate.Translator.Unresponsive].
func (a *absentPeers) updateSilent() {
	before := a.silent
	a.silent = map[peer.Name]bool{}

	for _, tunnel := range a.d.translator.Tunnels.All() {
		if !tunnel.Silent.Load() {
			continue
		}

		name := tunnel.Remote
		a.silent[name] = true
		if !before[name] && a.d.cfg.Forwarder.Path(name).Best.Via != 0 {
			a.d.driver.Changed(overlay.Change{})
		}
	}
}

// usesTunnel reports whether the link in use to a peer is a tunnel.
func (a *absentPeers) usesTunnel(name peer.Name) bool {
	f := a.d.cfg.Forwarder
	return a.d.translator.Tunnels.Of(f.Link(name, f.Self(), name)) != nil
}

// handle passes a received frame to its Echo.
func (a *absentPeers) handle(frame []byte, now time.Time) {
	mac, _ := v2.EchoedBy(frame)
	if e := a.echoes[mac]; e != nil && e.Frame(now, frame) {
		a.d.translator.Heard(a.d.translator.Reflectors.All()[mac].Outer.Dst, now)
	}
}

// tick sends the echo frames that are due, and publishes the verdicts. It returns when it has to be
// called again, or the zero time if no peer is absent.
func (a *absentPeers) tick(now time.Time) (next time.Time) {
	answers := map[overlay.MAC]translate.EchoAnswer{}
	for mac, e := range a.echoes {
		r := a.d.translator.Reflectors.All()[mac]
		if frame := e.Tick(now); frame != nil {
			tunnel := &translate.Tunnel{Outer: r.Outer, UDP: r.UDP}
			_ = a.d.driver.Send(tunnel, []translate.Packet{{VNI: r.VNI, Frame: frame}}) // the echo then counts as lost
		}
		if e.Forwards() {
			answers[mac] = translate.EchoAnswer{Peer: r.Peer, Frozen: a.silent[r.Peer]}
		}
		if next.IsZero() || e.Next().Before(next) {
			next = e.Next()
		}
	}

	a.publish(answers)
	return next
}

// publish replaces the echo answers, and updates the kernel if frames have to leave the tunnel of a peer
// that no longer counts as frozen.
func (a *absentPeers) publish(answers map[overlay.MAC]translate.EchoAnswer) {
	for mac, old := range a.d.translator.SetEchoAnswers(answers) {
		thawed := old.Frozen && !answers[mac].Frozen
		if thawed && a.d.cfg.Forwarder.Path(old.Peer).Reason == string(paths.Unanswered) {
			a.d.driver.Changed(overlay.Change{})
		}
	}
}
