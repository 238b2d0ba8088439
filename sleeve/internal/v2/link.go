package v2

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/aeshw"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

var (
	_ overlay.SegmentedLink = (*Link)(nil)
	_ overlay.Pacing        = (*Link)(nil)
	_ overlay.ProbedLink    = (*Link)(nil)
)

// Link is the local end of the data path to a neighbour, or to the other peer of a session. It implements [overlay.SegmentedLink].
type Link struct {
	// These fields do not change once the link has been prepared.
	overlay *Overlay
	hello   hello    // sent to the peer
	session *session // nil for a link to a neighbour

	route       atomic.Pointer[route]       // nil while nothing can be sent
	gsoFrames   atomic.Uint32               // counts the GSO frames sent, which gives each frame its ID
	demand      atomic.Uint32               // set by senders, and cleared when the machine has handled it
	observation atomic.Pointer[observation] // nil in a session, and while the link does not work
	quality     liveness.Gauge

	link.Base
	// The remaining fields are guarded by Mu.
	machine     machine
	epochs      epochs // senders and receivers load the current epochs without Mu
	secret      secretChange
	remoteHello hello
	received    uint64         // number of received frames at the last tick
	seenAs      netip.AddrPort // this host's address, as the remote has reported it
}

func newLink(o *Overlay, p overlay.Params) *Link {
	l, local := &Link{overlay: o}, o.local
	l.epochs.keys = keys{connection: p.Key, uid: p.ConnUID, dialler: p.Outbound}
	l.Init(local, p, Name)
	l.InitPacing(l.send)
	l.PathTooSmall = func() { l.input(func(m *machine, _ time.Time) { m.requestPathMTU() }) }
	if p.FastFailover {
		l.SourceRefused = func(a netip.Addr) { l.input(func(m *machine, now time.Time) { m.sourceRefused(now, a) }) }
	}
	seal := checkLen
	if p.Key != nil {
		seal = tagLen
	}
	l.machine = newMachine(l.Params, l.Source, frameOverhead+seal+overlay.HeaderLen)
	l.machine.gso.tested = local.SendSingly != nil
	_, _ = rand.Read(l.hello.check[:]) // never fails
	if aeshw.Available() {
		l.hello.capabilities |= fastAES
	}
	if local.ReadsClass {
		l.hello.capabilities |= evaluatesECN
	}
	if p.FastFailover {
		l.hello.capabilities |= wantsObserved
	}
	return l
}

// Confirm implements [overlay.Link].
func (l *Link) Confirm() {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if l.Stopped() || l.machine.state != link.Prepared {
		return
	}
	l.machine.confirm(time.Now())
	l.publish()
	link.Start(&l.Base, l.tick, l.do)
}

// TakesSegments implements [overlay.SegmentedLink].
func (l *Link) TakesSegments() bool { return true }

// Probe implements [overlay.ProbedLink].
func (l *Link) Probe() { l.input((*machine).takeOver) }

// Control implements [overlay.Link].
func (l *Link) Control(tag byte, payload []byte) {
	switch {
	case tag == tagHello:
		l.receiveHello(payload)
	case tag == tagSecret:
		l.useSecret(payload)
	case tag == tagObserved && len(payload) >= uplinkLen:
		l.input(func(*machine, time.Time) { l.seenAs = parseAddrPort(payload) })
	case tag == tagSignal && l.session != nil:
		if s, ok := parseSignal(payload); ok {
			own := l.overlay.addrs(l.Params.Key != nil)
			l.input(func(m *machine, now time.Time) {
				m.setAddrs(now, own)
				m.receiveSignal(now, s)
			})
		}
	}
}

// receiveHello handles the peer's hello (section 2). Repeated hellos are ignored.
func (l *Link) receiveHello(payload []byte) {
	remoteHello, ok := parseHello(payload)
	if !ok {
		return
	}
	l.Mu.Lock()
	if l.machine.greeted || l.Stopped() {
		l.Mu.Unlock()
		return
	}
	l.remoteHello = remoteHello
	l.machine.observes = l.hello.capabilities&remoteHello.capabilities&wantsObserved != 0
	if l.usesUplinks() {
		l.machine.uplinks.remote = parseUplinks(payload)
	}
	aes := l.hello.capabilities&remoteHello.capabilities&fastAES != 0
	if err := l.epochs.init(aes, l.hello.check, remoteHello.check); err != nil {
		l.Log.Error("sleeve: derive keys", "err", err)
	} else {
		l.machine.receiveHello(time.Now())
		l.overlay.countRemoteID(remoteHello.link, 1)
	}
	l.publish()
	l.Mu.Unlock()
	l.Wake()
}

// input changes the state machine and wakes the goroutine that carries out its actions.
func (l *Link) input(change func(m *machine, now time.Time)) {
	l.Update(func(now time.Time) {
		change(&l.machine, now)
		l.publish()
	})
}

// publish copies the machine's state for senders. The caller holds Mu.
func (l *Link) publish() {
	m := &l.machine
	l.demand.And(^m.served)
	m.served = 0
	l.quality.Set(m.live.Quality())
	if !m.ready() {
		return
	}
	r := route{
		endpoints: m.paths.current, link: l.remoteHello.link, size: m.path.size, mtu: m.mtu(),
		ecn: l.remoteHello.capabilities&evaluatesECN != 0, out: l.writer(m.paths.current),
	}
	if r.endpoints == relayed && l.remoteHello.capabilities&acceptsLabels != 0 {
		r.labelSeed = l.session.labelSeed
	}
	if old := l.route.Load(); old == nil || *old != r {
		l.route.Store(new(r))
	}
	if l.session != nil || m.state != link.Established {
		l.observation.Store(nil)
		return
	}
	socket := l.Local.Conn.LocalAddr()
	o := observation{by: r.remote.Addr(), local: netip.AddrPortFrom(cmp.Or(r.local, socket.Addr()), socket.Port()), seen: l.seenAs}
	if old := l.observation.Load(); old == nil || *old != o {
		l.observation.Store(new(o))
	}
}

// tick advances the state machine for [link.Start], and returns its actions and its next deadline.
func (l *Link) tick(now time.Time, buf []action) (actions []action, next time.Time) {
	if e := l.epochs.send.Load(); e != nil {
		l.machine.sent(now, e.epoch, e.next.Load())
	}
	if received := l.ReceivedFrames(); received != l.received && l.machine.fast {
		l.received = received
		if !l.peerHasFallenBack(now) {
			l.machine.live.Receiving()
		}
	}
	l.machine.live.Carried(l.CarriedBytes())
	l.machine.demand = l.demand.Load()
	if l.Params.IdleInterval != nil {
		l.machine.live.SetIdleInterval(now, l.Params.IdleInterval(l.machine.demand&sentUnicast != 0))
	}
	l.machine.tick(now)
	actions = l.machine.take(buf)
	l.publish()
	return actions, l.machine.next()
}

// Send implements [overlay.Link].
func (l *Link) Send(frames []overlay.Frame) {
	if l.Paced() && l.route.Load() != nil {
		l.Pace(frames)
	} else {
		l.send(frames)
	}
}

// send sends frames at once, or drops them.
func (l *Link) send(frames []overlay.Frame) {
	if !l.Calls.Begin() {
		l.Drops.Add(link.DropClosed, len(frames))
		return
	}
	defer l.Calls.End()
	s := l.overlay.senders.Get().(*sender)
	if !s.begin(&l.Base, l.route.Load(), l.epochs.send.Load(), &l.gsoFrames) {
		l.overlay.senders.Put(s)
		l.Drops.Add(link.DropNoAddress, len(frames))
		return
	}

	sent := sentFrames
	for i := range frames {
		if len(frames[i].Data) > pathFloor { // even a refused frame is a reason to look for a larger MTU
			sent |= sentLongFrames
		}
		if !frames[i].Flooded {
			sent |= sentUnicast
		}
		s.frame(&frames[i])
	}
	replies := s.end()
	sent |= s.wrote
	l.overlay.senders.Put(s)

	if l.Params.FastFailover && l.demand.Load()&sent != sent { // true only once for each probe
		l.demand.Or(sent)
		l.Wake()
	}
	if len(replies) > 0 {
		l.Params.Receive(replies)
	}
}

// Status implements [overlay.Link].
func (l *Link) Status() overlay.LinkStatus {
	l.Mu.Lock()
	m := &l.machine
	st := overlay.LinkStatus{
		Overlay: Name, Encrypted: l.Params.Key != nil, Established: m.state.Established(), Remote: m.paths.current.remote, RTT: m.rtt,
		MTU: m.mtu(), MTUFrom: m.path.from, Lost: l.epochs.lost(), Observed: l.seenAs,
	}
	if m.greeted {
		st.Cipher = l.epochs.keys.cipher()
	}
	if m.err != nil {
		st.Reason, st.HeldDown = m.err.Error(), errors.Is(m.err, errHeldDown)
	}
	if m.paths.current == relayed {
		st.Reason, st.Next = m.whyRelayed(time.Now()), m.search.offerAt
	}
	l.Mu.Unlock()
	l.FillStatus(&st)
	return st
}

// Close implements [overlay.Link].
func (l *Link) Close() {
	l.Stop(l.unregister)
	if l.session != nil {
		l.closeSockets(func(*spareSocket) bool { return true })
		l.session.sockets.readers.Wait()
	}
}

// register assigns the link an unused ID, and routes the datagrams with that ID to it.
func (l *Link) register() {
	l.overlay.links.Update(func(links map[uint32]*Link) {
		for l.hello.link == 0 || links[l.hello.link] != nil {
			l.hello.link = randomID()
		}
		links[l.hello.link] = l
	})
}

func (l *Link) unregister() {
	l.overlay.links.Update(func(links map[uint32]*Link) { delete(links, l.hello.link) })
	if l.machine.greeted { // safe without Mu, because the link has stopped
		l.overlay.countRemoteID(l.remoteHello.link, -1)
	}
}

func randomID() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint32(b[:])
}
