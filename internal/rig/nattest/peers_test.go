package nattest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// withoutExtensions makes a peer speak only Weave Net's mesh protocol.
func withoutExtensions(c *mesh.Config) { c.NoDeltas = true }

// An old relay forwards envelopes, but does not tell its neighbours their public addresses.
func TestOldRelay(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		c.startHub(withoutExtensions)
		a, b := c.pair()
		time.Sleep(2 * time.Second)
		p := c.ping(a, b, 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		require.True(t, a.session(b).EndToEnd)
		c.plaintext.Store(0) // it hides the peers' versions too, so the first frames have not waited
		time.Sleep(time.Second)
		p.requireNoLoss()
		require.Zero(t, c.plaintext.Load())
	})
}

func TestOldEndpoint(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.join(c.behind(Behaviour{})), c.join(c.behind(Behaviour{}), withoutExtensions)
		p := c.ping(a, b, 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		s := a.session(b)
		require.Contains(t, s.Reason, "version without direct paths")
		require.False(t, s.EndToEnd)
		p.requireNoLoss()
		require.NotZero(t, c.plaintext.Load(), "the hub decrypts these frames, and the test notices")
	})
}

func TestNoDiscoveryKeepsTheRelay(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.join(c.behind(Behaviour{})), c.join(c.behind(Behaviour{}), func(c *mesh.Config) { c.NoDiscovery = true })
		c.shapeDirect(func(int) time.Duration { t.Error("a peer has probed"); return -1 })
		p := c.ping(a, b, 100*time.Millisecond)
		time.Sleep(5 * time.Second)
		require.Contains(t, a.session(b).Reason, "discovery is disabled")
		require.False(t, a.path(b).RelayCanRead)
		p.requireNoLoss()
		require.Zero(t, c.plaintext.Load())
	})
}

// A peer that the mesh no longer admits must not keep its direct path.
func TestSessionEndsWithMembership(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		p := c.ping(a, b, 100*time.Millisecond)
		p.requireDirect(4 * time.Second)
		c.hub.router.SetRevoked([]peer.Identity{{Name: b.name}})
		within(t, 5*time.Second, "end of the session", func() bool { return len(a.sw.Sessions()) == 0 })
		time.Sleep(3 * time.Second)
		answered := p.answered.Load()
		time.Sleep(time.Second)
		require.Equal(t, answered, p.answered.Load())
		require.False(t, a.sw.Forwarder().Reachable(b.name))
	})
}

func TestPasswordChangeRenewsSessions(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		p := c.ping(a, b, 50*time.Millisecond)
		p.requireDirect(4 * time.Second)
		for _, m := range []*member{c.hub, a, b} {
			require.NoError(t, m.router.SetPasswords([]byte("the next password"), []byte(c.password)))
			time.Sleep(time.Second)
		}
		time.Sleep(30 * time.Second)
		p.requireDirect(5 * time.Second)
		require.Less(t, a.session(b).Link.Sent.Frames, uint64(p.sent.Load()/2), "the link is new")
		p.requireNoLoss()
		require.Zero(t, c.plaintext.Load())
	})
}

func TestBothEndsOpenAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.pair()
		time.Sleep(2 * time.Second)
		frame := func(to []byte, from *member, payload string) []byte {
			return append(append(from.name.AppendBytes(to), 0x88, 0xb6), payload...)
		}
		for _, m := range []*member{a, b} {
			require.NoError(t, m.port.Inject(frame([]byte{255, 255, 255, 255, 255, 255}, m, "hello")))
		}
		time.Sleep(time.Second)
		require.NoError(t, a.port.Inject(frame(b.name.AppendBytes(nil), a, secret)))
		require.NoError(t, b.port.Inject(frame(a.name.AppendBytes(nil), b, secret)))
		time.Sleep(500 * time.Millisecond)
		for _, m := range []*member{a, b} {
			require.Len(t, m.port.Written(), 2, "the broadcast and the unicast frame")
		}
		require.Zero(t, c.plaintext.Load())
	})
}

// Frames to a neighbour whose link has failed are sealed too, and the session does not outlive the failure.
func TestFailedLinkToNeighbour(t *testing.T) {
	simulate(t, func(t *testing.T, c *cluster) {
		a, b := c.join(c.Internet.AddHost(HostConfig{})), c.join(c.Internet.AddHost(HostConfig{}))
		time.Sleep(10 * time.Second)
		p := c.ping(a, b, 10*time.Millisecond)
		for range 2 {
			lost := p.sent.Load() - p.answered.Load()
			c.shapeDirect(always(-1))
			time.Sleep(3 * time.Second)
			require.Less(t, p.sent.Load()-p.answered.Load()-lost, int64(90), "lost packets, at 100 per second")
			require.True(t, a.session(b).EndToEnd)
			c.plaintext.Store(0)
			time.Sleep(time.Second)
			require.Zero(t, c.plaintext.Load())
			c.Shape(nil)
			p.requireDirect(5 * time.Second)
			require.Empty(t, a.sw.Sessions())
		}
	})
}
