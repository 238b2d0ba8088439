package vswitch_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// probedStub is a stub whose links count the requests for proof.
type probedStub struct {
	stub
	probes int
}

type probedLink struct {
	overlay.Link
	stub *probedStub
}

var _ overlay.ProbedLink = probedLink{}

func (probedLink) KeepBusy()                {}
func (probedLink) Survey(time.Time)         {}
func (probedLink) Quality() overlay.Quality { return overlay.Quality{} }
func (l probedLink) Probe()                 { l.stub.probes++ }

func (s *probedStub) Prepare(p overlay.Params) (overlay.Link, error) {
	l, err := s.stub.Prepare(p)
	return probedLink{l, s}, err
}

func (s *probedStub) report(kind overlay.EventKind) {
	s.last().Report(overlay.Event{Kind: kind, Err: errTest})
}

// probedPair returns a connection with fast failover and two established links.
func probedPair(t *testing.T) (b *bench, kernel, user *probedStub) {
	kernel, user = &probedStub{stub: stub{name: "kernel"}}, &probedStub{stub: stub{name: "user"}}
	b = &bench{sw: newSwitch(t, nil, kernel, user)}
	b.sw.Forwarder().SetRoutes(overlaytest.Routes{Hops: map[peer.Name]peer.Name{peerB: peerB}})
	p := overlay.Params{Self: peerA, Remote: peerB, FastFailover: true, Features: map[string]string{vswitch.FeatureKey: "kernel user"}}
	var err error
	b.bundle, err = b.sw.Prepare(p, b.send, b.report)
	require.NoError(t, err)
	b.bundle.Confirm()
	kernel.report(overlay.Established)
	user.report(overlay.Established)
	b.events = nil
	return b, kernel, user
}

func TestFallbackMustProveItself(t *testing.T) {
	b, kernel, user := probedPair(t)
	kernel.report(overlay.OnHold)
	require.Equal(t, 1, user.probes)
	require.Equal(t, "kernel", b.bundle.Status().Overlay)
	require.False(t, b.sw.Forwarder().Reachable(peerB))

	user.report(overlay.Healthy)
	require.Equal(t, "user", b.bundle.Status().Overlay)
	require.True(t, b.sw.Forwarder().Reachable(peerB))
	require.True(t, kernel.last().HasAlternative())
	require.False(t, user.last().HasAlternative())
	require.Equal(t, []overlay.EventKind{overlay.Down, overlay.Up}, b.kinds())
}

// A frozen daemon answers on no link, but its kernel may still forward.
func TestBundleThatIsDownKeepsItsTunnelAndConnection(t *testing.T) {
	b, kernel, user := probedPair(t)
	kernel.report(overlay.OnHold)
	user.report(overlay.OnHold)
	require.Equal(t, "kernel", b.sw.Forwarder().Link(peerB, peerA, peerB).Status().Overlay)
	require.False(t, kernel.last().HasAlternative())
	require.Equal(t, []overlay.EventKind{overlay.Down}, b.kinds())

	kernel.report(overlay.Failed)
	require.Equal(t, "user", b.bundle.Status().Overlay)
	user.report(overlay.Failed)
	require.Equal(t, []overlay.EventKind{overlay.Down, overlay.Failed}, b.kinds())
}
