package v1

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

var (
	_ overlay.SegmentedLink = (*Link)(nil)
	_ overlay.Pacing        = (*Link)(nil)
)

// Link is the local end of the data path to a neighbour. It implements [overlay.SegmentedLink].
type Link struct {
	// These fields do not change after newLink.
	links   *cowmap.Map[peer.Name, *Link] // confirmed links by remote
	senders *sync.Pool                    // of *sender
	sealer  *crypto.DatagramSealer        // nil if the connection has no key
	opener  *crypto.DatagramOpener

	route atomic.Pointer[route] // nil while nothing can be sent

	link.Base
	machine machine // guarded by Mu
}

func newLink(local *link.Local, p overlay.Params, links *cowmap.Map[peer.Name, *Link], senders *sync.Pool) *Link {
	l := &Link{links: links, senders: senders}
	l.Init(local, p, Name)
	l.InitPacing(l.send)
	l.PathTooSmall = func() { l.input(func(m *machine, _ time.Time) { m.requestPathMTU() }) }
	overhead := plainOverhead
	if p.Key != nil {
		overhead = sealedOverhead
		l.sealer = crypto.NewDatagramSealer(*p.Key, p.Outbound)
		l.opener = crypto.NewDatagramOpener(*p.Key, !p.Outbound)
	}
	l.machine = newMachine(l.Params, overhead+recordLen+overlay.HeaderLen)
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
	l.register()
	link.Start(&l.Base, l.tick, l.do)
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
	if m.state == link.Prepared || !m.remote.IsValid() {
		return
	}
	r := route{remote: m.remote, mtu: m.mtu, maxPayload: m.maxPayload, fragTrusted: m.fragTrusted}
	if old := l.route.Load(); old == nil || *old != r {
		l.route.Store(&r)
	}
}

// tick advances the state machine for [link.Start], and returns its actions and its next deadline.
func (l *Link) tick(now time.Time, buf []action) (actions []action, next time.Time) {
	l.machine.tick(now)
	actions = l.machine.take(buf)
	l.publish()
	return actions, l.machine.next()
}

// do carries out an action of the state machine.
func (l *Link) do(a action) {
	switch a.kind {
	case sendHeartbeat:
		l.sendSpecial(crypto.DontFragment, appendHeartbeat(nil, l.Params.ConnUID))
	case sendMTUTest:
		l.sendSpecial(crypto.DontFragment, make([]byte, overlay.HeaderLen+a.value))
	case sendFragTest:
		l.sendSpecial(crypto.Fragmentable, make([]byte, fragTestLen))
	case queryPathMTU:
		l.queryPathMTU()
	case sendControl:
		var payload []byte
		if a.value == tagMTUVerified {
			payload = binary.BigEndian.AppendUint16(nil, uint16(a.mtu))
		}
		if err := l.Params.SendControl(byte(a.value), payload); err != nil {
			l.Log.Debug("sleeve: control message not sent", "tag", a.value, "err", err)
			l.input(func(m *machine, _ time.Time) { m.controlFailed(a.value) })
		}
	case reportEvent:
		l.Params.Report(a.event)
	case logAddress:
		l.Log.Info("sleeve: address of peer changed", "addr", l.Status().Remote)
	}
}

// sendSpecial sends a special frame (section 7), even if it exceeds the current MTU.
func (l *Link) sendSpecial(ch crypto.Channel, frame []byte) {
	r := l.route.Load()
	if r == nil {
		return
	}
	s := l.senders.Get().(*sender)
	s.begin(&l.Base, l.sealer, r)
	p := &s.df
	if ch == crypto.Fragmentable {
		p = &s.nonDF
	}
	p.limit = udp.MaxDatagram
	if !p.add(&overlay.Frame{Data: frame, Src: l.Params.Self, Dst: l.Params.Remote}) {
		l.Drops.Add(link.DropTooBig, 1)
	}
	s.end()
	l.senders.Put(s)
}

// queryPathMTU asks the system for the path MTU.
func (l *Link) queryPathMTU() {
	r := l.route.Load()
	if r == nil {
		return
	}
	pmtu, known := l.Local.PathMTU(r.remote.Addr())
	l.input(func(m *machine, now time.Time) {
		if known || m.mtu == unknownMTU || m.mtu < pmtu {
			m.systemMTU(now, pmtu)
		}
	})
}

// TakesSegments implements [overlay.SegmentedLink].
func (l *Link) TakesSegments() bool { return true }

// Send implements [overlay.Link]. It segments GSO frames.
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
	r := l.route.Load()
	if r == nil {
		l.dropUnsent(len(frames))
		return
	}
	s := l.senders.Get().(*sender)
	s.begin(&l.Base, l.sealer, r)
	for i := range frames {
		s.frame(&frames[i])
	}
	replies := s.end()
	l.senders.Put(s)
	if len(replies) > 0 {
		l.Params.Receive(replies)
	}
}

func (l *Link) dropUnsent(n int) {
	l.Mu.Lock()
	state := l.machine.state
	l.Mu.Unlock()
	if state == link.Prepared {
		l.Drops.Add(link.DropClosed, n)
	} else {
		l.Drops.Add(link.DropNoAddress, n)
	}
}

// Control implements [overlay.Link].
func (l *Link) Control(tag byte, payload []byte) {
	l.input(func(m *machine, now time.Time) { m.control(now, tag, payload) })
}

// Status implements [overlay.Link].
func (l *Link) Status() overlay.LinkStatus {
	l.Mu.Lock()
	m := &l.machine
	st := overlay.LinkStatus{
		Overlay: Name, Encrypted: l.sealer != nil, Established: m.state.Established(), Remote: m.remote, RTT: m.rtt,
	}
	if m.mtu != unknownMTU {
		st.MTU, st.MTUFrom = m.mtu, m.mtuFrom
	}
	if m.err != nil {
		st.Reason = m.err.Error()
	}
	l.Mu.Unlock()
	l.FillStatus(&st)
	return st
}

// Close implements [overlay.Link].
func (l *Link) Close() { l.Stop(l.unregister) }

// register routes the datagrams from l's peer to l, replacing the link of any older connection.
func (l *Link) register() {
	l.links.Update(func(links map[peer.Name]*Link) { links[l.Params.Remote] = l })
}

// unregister removes l, unless a newer link has replaced it.
func (l *Link) unregister() {
	l.links.Update(func(links map[peer.Name]*Link) {
		if links[l.Params.Remote] == l {
			delete(links, l.Params.Remote)
		}
	})
}
