package vswitch_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/mesh/vswitch/internal/handshake"
)

type sessionStub struct{ stub }

func (s *sessionStub) PrepareSession(p overlay.SessionParams) (overlay.SessionLink, error) {
	l, err := s.Prepare(p.Params)
	return sessionLink{l}, err
}

type sessionLink struct{ overlay.Link }

func (sessionLink) Unwrap([]overlay.Frame) {}

type sparseRoutes struct{ overlaytest.Routes }

var _ overlay.MeshRoutes = sparseRoutes{}

func (sparseRoutes) Sparse() bool    { return true }
func (sparseRoutes) HasLeaves() bool { return false }

func (sparseRoutes) PeerState(peer.Name) overlay.PeerState {
	return overlay.PeerState{Alive: true, OnDemand: true}
}

// acceptSession opens a session from a peer of a sparse mesh to a switch, and returns the switch's link.
func acceptSession(t *testing.T, s *vswitch.Switch, o *sessionStub, from peer.Name) *stubLink {
	dialSession(t, s, from, handshake.Hello{Overlays: []string{o.name}, AllowDirect: true, Sparse: true})
	synctest.Wait()
	return o.last()
}

// dialSession performs the handshake with a switch, and returns the stream and the switch's hello.
func dialSession(t *testing.T, s *vswitch.Switch, from peer.Name, hello handshake.Hello) (*handshake.Stream, handshake.Hello) {
	incoming := make(chan net.Conn)
	go s.RunSessions(t.Context(), vswitch.SessionConfig{
		Dial: func(context.Context, peer.Name) (net.Conn, error) { return nil, errTest },
		Accept: func() (net.Conn, peer.Name, error) {
			select {
			case c := <-incoming:
				return c, from, nil
			case <-t.Context().Done():
				return nil, 0, net.ErrClosed
			}
		},
		Responsive: func(peer.Name) bool { return true }, Encrypted: func() bool { return hello.Encrypted }, AllowDirect: true,
	})
	near, far := net.Pipe()
	incoming <- near
	stream := handshake.NewStream(far)
	r, err := stream.Exchange(hello, from, peerA, true)
	require.NoError(t, err)
	return stream, r.Remote
}

// plainSessionStub ignores the keys of its sessions.
type plainSessionStub struct{ sessionStub }

func (s *plainSessionStub) PrepareSession(p overlay.SessionParams) (overlay.SessionLink, error) {
	p.Key = nil
	return s.sessionStub.PrepareSession(p)
}

func TestSessionRefusesUnencryptedLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := &plainSessionStub{sessionStub{stub{name: "test"}}}
		s := newSwitch(t, nil, o)
		s.Forwarder().SetRoutes(sparseRoutes{overlaytest.Routes{Hops: map[peer.Name]peer.Name{peerB: peerC, peerC: peerC}}})
		defer link(t, s, peerC, o.name).Close()

		dialSession(t, s, peerB, handshake.Hello{Overlays: []string{o.name}, Encrypted: true, AllowDirect: true, Sparse: true})
		synctest.Wait()

		session := o.last()
		require.Equal(t, peerB, session.Remote)
		require.Zero(t, session.confirmed)
		require.Equal(t, 1, session.closed)
	})
}

// When a link returns to the routes, the tunnel of the session that replaced it keeps receiving for a moment.
func TestSessionFloodsOnlyForNeighbours(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := &sessionStub{stub{name: "test"}}
		s := newSwitch(t, nil, o)
		reachBVia := func(hop peer.Name) {
			s.Forwarder().SetRoutes(sparseRoutes{overlaytest.Routes{
				Hops: map[peer.Name]peer.Name{peerB: hop, peerC: peerC, peerD: peerD}, Floods: map[peer.Name][]peer.Name{peerB: {peerC}},
			}})
			synctest.Wait()
		}
		for _, name := range []peer.Name{peerB, peerD, peerC} {
			defer link(t, s, name, o.name).Close()
			o.last().Report(overlay.Event{Kind: overlay.Established})
		}
		toC := o.last()
		reachBVia(peerD)
		session := acceptSession(t, s, o, peerB)
		broadcast := []overlay.Frame{{Data: ethernet(all, macB), Src: peerB, Dst: peerA}}

		session.Receive(broadcast)
		require.Empty(t, toC.take(), "a source that bypasses the tree sends a copy to each receiver")

		reachBVia(peerB)
		session.Receive(broadcast)
		require.Len(t, toC.take(), 1)
	})
}

func TestKernelFlagFollowsTheHelloInFullMesh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, kernel := &sessionStub{stub{name: "test"}}, &stub{name: "kernel", carries: func(_, _ peer.Name) bool { return true }}
		s := newSwitch(t, nil, kernel, o)
		defer link(t, s, peerC, kernel.name).Close()
		kernel.last().Report(overlay.Event{Kind: overlay.Established})
		s.Forwarder().SetRoutes(overlaytest.Routes{Hops: map[peer.Name]peer.Name{peerB: peerC, peerC: peerC}})

		stream, reply := dialSession(t, s, peerB, handshake.Hello{Overlays: []string{o.name}, AllowDirect: true, Kernel: true})
		require.False(t, reply.Kernel)

		var announced atomic.Bool
		go func() { _ = stream.Serve(nil, nil, announced.Store) }()
		synctest.Wait()
		require.True(t, announced.Load())
	})
}
