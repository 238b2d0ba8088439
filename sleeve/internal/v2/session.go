package v2

import (
	cryptorand "crypto/rand"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

var (
	_ overlay.SessionOverlay  = (*Overlay)(nil)
	_ overlay.Pacing          = (*Overlay)(nil)
	_ overlay.TunnelCompanion = (*Link)(nil)
)

// openerTTL takes a datagram through the host's own NAT router, but not as far as the peer's. The
// mapping then exists before the peer's first probe arrives.
const openerTTL = 2

// session holds the parts that only the link of a session has: the path through the relay, and the
// sockets of birthday probing.
type session struct {
	wrapper wrapper
	joiner  joiner
	sockets spareSockets

	labelSeed uint64       // secret, so that relays cannot derive addresses from flow labels; not 0
	unwrapped atomic.Int64 // when the last envelope arrived, in Unix nanoseconds
}

// PrepareSession implements [overlay.SessionOverlay].
func (o *Overlay) PrepareSession(p overlay.SessionParams) (overlay.SessionLink, error) {
	check := p.Params
	check.Outbound = false // a session has no remote address to check
	if err := o.local.Check(check); err != nil {
		return nil, err
	}
	if p.Relay == nil {
		return nil, errors.New("sleeve: session parameters lack Relay")
	}
	if err := o.claimKey(p.Params); err != nil {
		return nil, err
	}
	p.FastFailover = true
	l := newLink(o, p.Params)
	l.session = &session{wrapper: wrapper{relay: p.Relay, pacer: o.local.Pacer, buffers: &o.envelopes}}
	l.hello.capabilities &^= wantsObserved
	l.hello.capabilities |= acceptsLabels
	var seed [32]byte
	_, _ = cryptorand.Read(seed[:]) // never fails
	l.machine.becomeSession(p, rand.New(rand.NewChaCha8(seed)))
	l.session.wrapper.number.Store(randomID()) // avoids the numbers of the previous session's datagrams
	l.session.labelSeed = rand.Uint64() | 1
	l.register()
	return l, nil
}

// unwrapper is the memory for one call of Unwrap.
type unwrapper struct {
	*Receiver
	datagram [maxPieces * pieceSize]byte
}

// Unwrap implements [overlay.SessionLink].
func (l *Link) Unwrap(envelopes []overlay.Frame) {
	s := l.session
	s.unwrapped.Store(time.Now().UnixNano())
	u := l.overlay.unwrappers.Get().(*unwrapper)
	u.only, u.socket = l, relayed.socket
	for i := range envelopes {
		if data := envelopes[i].Data; len(data) > overlay.HeaderLen {
			u.Datagram(netip.AddrPort{}, 0, s.joiner.add(u.datagram[:], data[overlay.HeaderLen:]))
		}
	}
	u.Flush()
	u.only = nil
	l.overlay.unwrappers.Put(u)
}

// peerHasFallenBack reports whether the peer sends through the relay while this end uses a direct path.
// The peer's frames then say nothing about that path. The caller holds Mu.
func (l *Link) peerHasFallenBack(now time.Time) bool {
	return l.session != nil && l.machine.paths.current != relayed && now.Sub(time.Unix(0, l.session.unwrapped.Load())).Abs() < time.Second
}

// Reaches reports whether the peer has answered at an address, on the path in use or in the last attempt.
func (l *Link) Reaches(addr netip.AddrPort) bool {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	t := &l.machine.paths
	return t.current.remote == addr || slices.ContainsFunc(t.entries, func(e paths.Path[*measurement]) bool {
		return e.Handle.remote == addr && e.Handle.answers > 0
	})
}

// writer returns the socket or relay of a path. It returns nil for the overlay's socket.
func (l *Link) writer(path endpoints) link.Writer {
	switch path.socket {
	case 0:
		return nil
	case relayed.socket:
		return &l.session.wrapper
	}
	return l.session.sockets.get(path.socket)
}

// lowTTL writes datagrams with openerTTL.
type lowTTL struct{ local *link.Local }

func (w lowTTL) WriteBatch(msgs []udp.Message) (int, error) {
	_ = w.local.WriteTTL(msgs[0], openerTTL) // without an opener, the attempt relies on its timing
	return 1, nil
}

// doSession carries out the actions that only sessions have.
func (l *Link) doSession(a action) {
	o := l.overlay
	switch a.kind {
	case queryAddrs:
		own := o.addrs(l.Params.Key != nil)
		l.input(func(m *machine, now time.Time) { m.setAddrs(now, own) })
		l.expireSockets(false)
	case sendSignal:
		if err := l.Params.SendControl(tagSignal, a.signal.append(nil)); err != nil {
			l.Log.Debug("sleeve: candidates not sent", "err", err)
		}
	case sendOpener:
		if l.Local.WriteTTL != nil && o.host.allow(&o.host.probes) {
			l.sendOwnVia(lowTTL{l.Local}, a.path, 1, func(_ int, s *sender) []byte {
				return appendPing(s.arena, a.seq, netip.Addr{}, 0)
			})
		}
	case sendBirthdayProbe:
		if o.host.allow(&o.host.birthday) {
			l.sendPings(a, 1)
		}
	case openSpareSocket:
		if !o.host.allow(&o.host.birthday) {
			return
		}

		var err error
		if a.path.socket, err = l.openSocket(); err != nil {
			l.Log.Debug("sleeve: socket for birthday probing not opened", "err", err)
			return
		}
		l.sendPings(a, 1)
	case closeSpareSockets:
		l.expireSockets(true)
	}
}
