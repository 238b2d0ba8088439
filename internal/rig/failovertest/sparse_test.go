package failovertest

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// TestSparsePaths follows paths on demand from their first frame through idleness to a stopped daemon
// and a revoked peer.
func TestSparsePaths(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, name string) {
		a := c.hosts[0]
		strangers := a.strangers()
		require.Empty(t, a.sw.Sessions(), "broadcasts open no paths")
		for _, b := range strangers {
			require.Equal(t, "relay "+name, a.path(b))
			require.Zero(t, c.talk(a, b, 100*time.Millisecond), "the first frames are relayed")
			require.Zero(t, c.talk(a, b, time.Second))
			require.Equal(t, "session "+name, a.path(b))
			require.Equal(t, "session "+name, b.path(a))
		}

		time.Sleep(3 * time.Minute)
		packets, streams := a.packets(), a.router.Status().Streams
		time.Sleep(10 * time.Minute)
		links := len(c.hosts) - 1 - len(strangers)
		require.LessOrEqual(t, a.packets()-packets, links*2*2*31, "a probe and an answer every 20 s on the two links of each connection")
		require.Equal(t, streams, a.router.Status().Streams)
		b := strangers[0]
		if name == "sleeve2" {
			require.Empty(t, a.sw.Sessions(), "there is no kernel state to keep")
			return
		}
		require.Len(t, a.sw.Sessions(), len(strangers))

		// Peers that restart may become neighbours, and the tunnel then belongs to their connection.
		tunnels := []string{"session fastdp2", "direct fastdp2"}
		b.stop()
		time.Sleep(30 * time.Second)
		require.False(t, a.sw.Forwarder().Reachable(b.name))
		require.True(t, a.sw.Forwarder().Path(b.name).Retained.Works)
		require.Zero(t, c.talk(a, b, time.Second), "the kernels have kept flows and keys")
		b.start()
		require.Zero(t, c.talk(a, b, 20*time.Second))
		require.Contains(t, tunnels, a.path(b))

		// A restart restores the idle paths too.
		a.stop()
		a.start()
		time.Sleep(20 * time.Second)
		for _, b := range strangers {
			require.Contains(t, tunnels, a.path(b))
		}

		b = a.strangers()[0]
		c.talk(a, b, 2*time.Second)
		require.Contains(t, tunnels, a.path(b))
		for _, h := range c.hosts {
			if h != b {
				h.router.SetRevoked([]peer.Identity{{Name: b.name}})
			}
		}
		time.Sleep(3 * time.Second)
		_, keys, err := a.xfrm.List()
		require.NoError(t, err)
		for _, key := range keys {
			require.NotContains(t, []netip.Addr{key.Src.Addr(), key.Dst.Addr()}, b.addr, "a revoked peer keeps no keys")
		}
	})
}

// TestSparseFailover cuts a path that has been idle and is busy again.
func TestSparseFailover(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, name string) {
		a := c.hosts[0]
		strangers := a.strangers()
		b := strangers[0]
		require.Zero(t, c.talk(a, b, time.Second))
		time.Sleep(time.Minute)
		require.Zero(t, c.talk(a, b, 6*time.Second))
		c.cut(a, b)
		require.Less(t, c.talk(a, b, 3*time.Second), 2*20, "less than a second in each direction")
		require.Equal(t, "relay "+name, a.path(b))

		// Two neighbours may have no neighbour in common, so that the detour has to wait for new routes.
		for _, a := range c.hosts[2:4] {
			time.Sleep(time.Minute)
			b := c.hosts[slices.IndexFunc(c.hosts, func(b *sparseHost) bool { return a.path(b) == "direct "+name })]
			require.Zero(t, c.talk(a, b, 6*time.Second))
			c.cut(a, b)
			require.Less(t, c.talk(a, b, 3*time.Second), 2*20)
			require.Equal(t, "relay "+name, a.path(b))
		}
	})
}

// TestSparseLiveness cuts a host off while all its paths are idle.
func TestSparseLiveness(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, _ string) {
		dead := c.hosts[0]
		require.Zero(t, c.talk(dead, dead.strangers()[0], time.Second))
		time.Sleep(time.Minute)
		for _, h := range c.hosts[1:] {
			require.True(t, h.sw.Forwarder().Reachable(dead.name))
			c.cut(dead, h)
			c.tcp.Cut(dead.addr, h.addr)
		}
		time.Sleep(6 * time.Second)
		for _, h := range c.hosts[1:] {
			require.False(t, h.sw.Forwarder().Reachable(dead.name), "%s", h.name)
			require.True(t, h.sw.Forwarder().Reachable(c.hosts[1].name))
			for _, conn := range h.router.Status().Connections {
				require.Equal(t, conn.Name != dead.name, conn.State == "established", "%s to %s: %s", h.name, conn.Name, conn.State)
			}
		}
	})
}

func TestSparseMulticast(t *testing.T) {
	labtest.Heavy(t)
	simulateSparse(t, func(t *testing.T, c *sparseCluster, name string) {
		a := c.hosts[0]
		members := a.strangers()
		for _, h := range members {
			h.join()
		}
		time.Sleep(2 * time.Second)
		frame, sent := a.frameTo(groupMAC), 0
		stream := func(frames int) {
			for range frames {
				a.send(frame)
				sent++
				time.Sleep(20 * time.Millisecond)
			}
		}
		stream(10)
		require.Empty(t, a.sw.Sessions(), "a few frames open no paths")
		stream(400)
		for _, h := range members {
			require.Equal(t, "session "+name, a.path(h))
			require.Equal(t, sent, h.copies(frame))
		}
		require.Len(t, a.sw.Forwarder().Outbound(overlay.MAC(frame)).Flood, len(members))

		before := map[*sparseHost]int{}
		for _, h := range c.hosts {
			before[h] = h.copies(frame)
		}
		stream(10)
		for _, h := range c.hosts {
			want := 0
			if slices.Contains(members, h) {
				want = 10
			}
			require.Equal(t, want, h.copies(frame)-before[h], "%s: one copy for each member, and no work for relays", h.name)
		}
	})
}
