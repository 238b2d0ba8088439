package vswitch_test

import (
	"context"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/mesh/vswitch/internal/handshake"
)

// directStub is an overlay whose sessions have a direct path.
type directStub struct{ stub }

func (s *directStub) PrepareSession(p overlay.SessionParams) (overlay.SessionLink, error) {
	l, err := s.Prepare(p.Params)
	return directLink{sessionLink{l}}, err
}

type directLink struct{ sessionLink }

func (l directLink) Status() overlay.LinkStatus {
	st := l.sessionLink.Status()
	st.Remote = netip.MustParseAddrPort("192.0.2.2:6783")
	return st
}

// A returningRelay is a switch whose session with peerB has outlived its stream. Its relay, peerC, has just returned.
type returningRelay struct {
	t        *testing.T
	s        *vswitch.Switch
	overlay  *directStub
	old      *stubLink
	dialled  chan net.Conn // the far ends of the switch's streams
	incoming chan net.Conn
}

func newReturningRelay(t *testing.T) *returningRelay {
	r := &returningRelay{
		t: t, overlay: &directStub{stub{name: "test"}},
		dialled: make(chan net.Conn, 100), incoming: make(chan net.Conn),
	}
	r.s = newSwitch(t, nil, r.overlay)
	go r.s.RunSessions(t.Context(), vswitch.SessionConfig{
		Dial: r.dial, Accept: r.accept, AllowDirect: true,
		Responsive: func(peer.Name) bool { return true },
		Encrypted:  func() bool { return false },
	})

	t.Cleanup(link(t, r.s, peerC, r.overlay.name).Close)
	r.overlay.last().Report(overlay.Event{Kind: overlay.Established})
	r.setRelay(true)

	stream := r.dialFromB()
	r.old = r.overlay.last()

	r.setRelay(false)
	stream.Close()
	synctest.Wait()

	r.setRelay(true)
	return r
}

func (r *returningRelay) dial(context.Context, peer.Name) (net.Conn, error) {
	near, far := net.Pipe()
	r.dialled <- far
	return near, nil
}

func (r *returningRelay) accept() (net.Conn, peer.Name, error) {
	select {
	case conn := <-r.incoming:
		return conn, peerB, nil
	case <-r.t.Context().Done():
		return nil, 0, net.ErrClosed
	}
}

func (r *returningRelay) setRelay(present bool) {
	var routes overlaytest.Routes
	if present {
		routes.Hops = map[peer.Name]peer.Name{peerB: peerC, peerC: peerC}
	}

	r.s.Forwarder().SetRoutes(routes)
	synctest.Wait()
}

func (r *returningRelay) dialFromB() *handshake.Stream {
	near, far := net.Pipe()
	r.incoming <- near
	return r.shakeHands(far, true)
}

// shakeHands plays peerB's part of a handshake, and establishes the new link.
func (r *returningRelay) shakeHands(conn net.Conn, outbound bool) *handshake.Stream {
	stream := handshake.NewStream(conn)
	hello := handshake.Hello{Overlays: []string{r.overlay.name}, AllowDirect: true}
	_, err := stream.Exchange(hello, peerB, peerA, outbound)
	require.NoError(r.t, err)
	synctest.Wait()

	r.overlay.last().Report(overlay.Event{Kind: overlay.Established})
	synctest.Wait()
	return stream
}

func (r *returningRelay) requirePath(kind string, oldIsOpen bool) {
	r.t.Helper()
	synctest.Wait()
	require.Equal(r.t, kind, r.s.Forwarder().Path(peerB).Best.Kind)

	_, closed := r.old.times()
	require.Equal(r.t, oldIsOpen, closed == 0, "whether the old link is open")
}

// requireAbandoned checks that the switch closes a stream at once.
func requireAbandoned(t *testing.T, conn net.Conn) {
	t.Helper()
	began := time.Now()

	_, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Zero(t, time.Since(began))
}

func TestDirectPathStaysUntilItsSuccessorExists(t *testing.T) {
	for name, replace := range map[string]func(*returningRelay){
		"the peer learns of the relay later": func(r *returningRelay) {
			conn := <-r.dialled
			time.Sleep(4 * time.Second) // longer than a retired link receives

			r.requirePath("session", true)
			r.shakeHands(conn, false)
		},
		"the relay vanishes during the handshake": func(r *returningRelay) {
			conn := <-r.dialled
			r.setRelay(false)
			requireAbandoned(r.t, conn)
			time.Sleep(time.Minute)
			r.requirePath("session", true)

			r.setRelay(true)
			r.shakeHands(<-r.dialled, false)
		},
		"the peer dials at once": func(r *returningRelay) {
			began := time.Now()
			r.dialFromB()

			require.Zero(r.t, time.Since(began))
			require.Empty(r.t, r.dialled)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newReturningRelay(t)
				replace(r)

				time.Sleep(3 * time.Second)
				r.requirePath("session", false)
			})
		})
	}
}

// The peer may have revoked this host while they could not talk.
func TestDirectPathEndsWithoutSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReturningRelay(t)

		time.Sleep(15 * time.Second)
		r.requirePath("relay", false)
	})
}

func TestPasswordChangeDoesNotWaitForSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReturningRelay(t)
		conn := <-r.dialled

		r.s.RenewSessions()
		requireAbandoned(t, conn)
		time.Sleep(3 * time.Second)
		r.requirePath("relay", false)
	})
}
