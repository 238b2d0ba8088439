package overlay_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/internal/handshake"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
)

type sessionStub struct{ stub }

func (s *sessionStub) PrepareSession(p overlay.SessionParams) (overlay.SessionLink, error) {
	l, err := s.Prepare(p.Params)
	return sessionLink{l}, err
}

type sessionLink struct{ overlay.Link }

func (sessionLink) Unwrap([]overlay.Frame) {}

type sparseRoutes struct{ overlaytest.Routes }

func (sparseRoutes) Sparse() bool            { return true }
func (sparseRoutes) OnDemand(peer.Name) bool { return true }
func (sparseRoutes) Alive(peer.Name) bool    { return true }

// acceptSession opens a session from a peer of a sparse mesh to a switch, and returns the switch's link.
func acceptSession(t *testing.T, s *overlay.Switch, o *sessionStub, from peer.Name) *stubLink {
	incoming := make(chan net.Conn)
	go s.RunSessions(t.Context(), overlay.SessionConfig{
		Dial: func(context.Context, peer.Name) (net.Conn, error) { return nil, errTest },
		Accept: func() (net.Conn, peer.Name, error) {
			select {
			case c := <-incoming:
				return c, from, nil
			case <-t.Context().Done():
				return nil, 0, net.ErrClosed
			}
		},
		Responsive: func(peer.Name) bool { return true }, Encrypted: func() bool { return false }, AllowDirect: true,
	})
	near, far := net.Pipe()
	incoming <- near
	_, err := handshake.NewStream(far).Exchange(handshake.Hello{Overlays: []string{o.name}, AllowDirect: true, Sparse: true}, from, peerA, true)
	require.NoError(t, err)
	synctest.Wait()
	return o.last()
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
