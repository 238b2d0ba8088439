package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay/internal/handshake"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	sessionTick = time.Second
	// maxSilence is how long a session's relayed path may be silent although the routes lead to the peer.
	// Some relay then drops envelopes, and frames are forwarded hop by hop until they pass again.
	maxSilence = 5 * time.Second
	linger     = 2 * time.Second // how long a link still receives after its stream has ended
)

var (
	errReplaced   = errors.New("replaced by a new session")
	errFailedLink = errors.New("the link of the connection to the peer has failed")
	errIdle       = errors.New("idle")

	errKernelRelay   = unsupportedError("both peers reach the relay through kernel tunnels")
	errNothingToGain = unsupportedError("discovery is disabled on one of the peers, and there is no password")
)

// unsupportedError explains why two peers have no session, and why an early retry is pointless.
type unsupportedError string

func (e unsupportedError) Error() string { return string(e) }
func (unsupportedError) Unwrap() error   { return errors.ErrUnsupported }

// A sessionLink is a session's link together with the stream that controls it.
type sessionLink struct {
	session    *session
	stream     *handshake.Stream
	link       SessionLink
	member     *member // sends over link
	encrypted  bool
	failedLink bool // see session.hasFailedLink

	// A kernel datapath does not pass envelopes to the switch, so they are sent only while both peers
	// reach the relay in user space.
	localKernel, remoteKernel atomic.Bool

	mu          sync.Mutex // guards the link's state, as it has reported it
	established bool
	onHold      bool
	err         error
}

// handshake agrees on an overlay and a key, and prepares the link. It closes conn if it fails.
func (s *session) handshake(ctx context.Context, conn net.Conn, outbound bool) (_ *sessionLink, err error) {
	t := s.table
	l := &sessionLink{session: s, stream: handshake.NewStream(conn), encrypted: t.cfg.Encrypted(), failedLink: s.hasFailedLink()}
	defer func() {
		if err != nil {
			_ = conn.Close()
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	l.localKernel.Store(s.entersKernel())
	own := handshake.Hello{
		Overlays: t.overlays, Encrypted: l.encrypted, AllowDirect: t.cfg.AllowDirect && !l.failedLink, Kernel: l.localKernel.Load(),
	}
	r, err := l.stream.Exchange(own, t.sw.self, s.remote, outbound)
	if err != nil {
		return nil, err
	}
	l.remoteKernel.Store(r.Remote.Kernel)
	direct := own.AllowDirect && r.Remote.AllowDirect
	if !direct && !l.encrypted {
		if l.failedLink {
			return nil, errFailedLink
		}
		return nil, errNothingToGain
	}
	l.link, err = t.sw.overlays[r.Overlay].(SessionOverlay).PrepareSession(SessionParams{
		Params: Params{
			Self: t.sw.self, Remote: s.remote, Outbound: outbound, ConnUID: r.ID, Key: r.Key, Features: map[string]string{},
			FastFailover: true, SendControl: l.stream.SendControl, Report: l.report, Receive: l.receive,
		},
		AllowDirect: direct, Relay: l.relay,
	})
	if err != nil {
		return nil, err
	}
	l.member = &member{name: r.Overlay, link: l.link}
	l.member.segmented, _ = l.link.(SegmentedLink)
	return l, nil
}

// entersKernel reports whether the kernel forwards frames to the first relay.
func (s *session) entersKernel() bool {
	f := s.table.sw.forwarder
	hop, ok := f.view.Load().paths.neighbourHop(f.self, s.remote)
	return ok && f.entersKernel(hop, s.remote)
}

func (l *sessionLink) canRelay() bool { return !l.localKernel.Load() && !l.remoteKernel.Load() }

func (l *sessionLink) relay(envelopes []Frame) {
	if l.canRelay() {
		l.session.table.sw.sendEnvelopes(l.session.remote, envelopes)
	}
}

func (l *sessionLink) receive(frames []Frame) {
	l.session.touch()
	l.session.table.sw.forward(frames)
}

func (l *sessionLink) report(e Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.established, l.onHold = l.established || e.Kind == Established, e.Kind == OnHold
	if e.Kind == Failed {
		l.err = cmp.Or(e.Err, errFailed)
	}
	l.session.signal()
}

// serve runs the link until it fails or is no longer needed, and returns the cause.
func (l *sessionLink) serve() (err error) {
	s, t := l.session, l.session.table
	s.link.Store(l)
	l.link.Confirm()
	ended := make(chan error, 1)
	t.running.Go(func() {
		ended <- l.stream.Serve(l.link.Control, func(kernel bool) {
			l.remoteKernel.Store(kernel)
			s.signal()
		})
	})
	defer func() { l.retire(err) }()
	tick := time.NewTicker(sessionTick)
	defer tick.Stop()
	var idle, silence time.Duration
	for {
		onHold, err := l.update(silence >= maxSilence)
		if err != nil {
			return err
		}
		if !onHold {
			silence = 0
		}
		select {
		case <-s.wake:
		case <-tick.C:
			if onHold && t.sw.forwarder.Reachable(s.remote) {
				silence += sessionTick
			}
			if idle += sessionTick; s.used.Swap(false) {
				idle = 0
			} else if idle >= sessionIdle {
				return errIdle
			}
		case conn := <-s.incoming:
			t.accept(conn, s.remote)
			return errReplaced
		case err := <-ended:
			return fmt.Errorf("control stream: %w", err)
		case <-t.ctx.Done():
			return t.ctx.Err()
		}
	}
}

// update decides whether the link carries the frames. bypass is true if its relayed path has been silent
// for too long. An error means that the link has to end.
func (l *sessionLink) update(bypass bool) (onHold bool, err error) {
	s := l.session
	if kernel := s.entersKernel(); l.localKernel.Swap(kernel) != kernel {
		_ = l.stream.SendKernel(kernel) // an error ends the stream
	}
	l.mu.Lock()
	established, onHold, err := l.established, l.onHold, l.err
	l.mu.Unlock()
	switch {
	case err != nil:
		return false, err
	case s.table.sw.forwarder.view.Load().paths.isAdjacent(s.remote):
		return false, errIdle
	case l.localKernel.Load() && l.remoteKernel.Load():
		return false, errKernelRelay // which is faster than any path in user space
	case s.renew.Load() || s.table.cfg.Encrypted() != l.encrypted || l.failedLink && !s.hasFailedLink():
		return false, errReplaced
	}
	direct := established && l.link.Status().Remote.IsValid()
	sealed := established && l.encrypted && l.canRelay() && !(onHold && bypass)
	var carrier *member
	if direct || sealed {
		carrier = l.member
	}
	s.carrier.Store(carrier)
	if carrier != nil || !l.canRelay() {
		s.release()
	}
	if !direct {
		carrier = nil
	}
	s.table.sw.forwarder.setDirect(s.remote, carrier)
	return onHold, nil
}

// retire stops sending over the link, and closes it once the frames in flight have arrived.
func (l *sessionLink) retire(cause error) {
	s, t := l.session, l.session.table
	// If the control stream has failed, the mesh still routes streams through a dead relay. The next
	// handshake would stall as well, so frames must not wait for it.
	if s.carrier.Load() != nil && cause == errReplaced {
		s.startHolding()
	}
	s.carrier.Store(nil)
	t.sw.forwarder.setDirect(s.remote, nil)
	t.retired.Update(func(links map[peer.Name]*sessionLink) { links[s.remote] = l })
	s.link.Store(nil)
	l.stream.Close()
	t.running.Go(func() {
		select {
		case <-time.After(linger):
		case <-t.ctx.Done():
		}
		t.retired.Update(func(links map[peer.Name]*sessionLink) {
			if links[s.remote] == l {
				delete(links, s.remote)
			}
		})
		l.close()
	})
}

func (l *sessionLink) close() {
	l.stream.Close()
	l.link.Close()
}

// setDirect records the link of a session that has a direct path to a peer, or nil.
func (f *Forwarder) setDirect(remote peer.Name, m *member) {
	if f.direct.Get(remote) == m {
		return
	}
	f.direct.Update(func(links map[peer.Name]*member) {
		if links[remote] = m; m == nil {
			delete(links, remote)
		}
	})
	f.linksChanged()
}
