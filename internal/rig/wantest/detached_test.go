package wantest

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// A pair is two hosts that talk over the direct path of a session, and cannot connect to each other.
type pair struct {
	*cluster
	a, b *host
	name string // of a container on b
}

// simulatePair runs a test on the branch and the last host, which reach the mesh through a chain of hubs.
func simulatePair(t *testing.T, l layout, test func(*testing.T, pair)) {
	l.lines = office
	l.targets = map[int][]int{branch: {2}}
	for number := 3; number <= l.size; number++ {
		l.targets[number] = []int{number - 1}
	}
	l.discover = true
	l.firewall = func(from, to int) bool { return max(from, to)-min(from, to) > 1 }

	simulate(t, l, func(t *testing.T, c *cluster) {
		p := pair{cluster: c, a: c.hosts[branch], b: c.hosts[l.size]}
		p.name = p.b.startContainer(t, 1)
		p.a.ping(p.b, fast, 30*time.Second)
		require.Equal(t, "session", p.a.path(p.b).Kind)
		test(t, p)
	})
}

// requireB checks what a knows about b.
func (p pair) requireB(state presence.State, kept bool) {
	p.t.Helper()
	require.Equal(p.t, state.String(), p.a.Router.Presence().Of(p.b.name).State.String())

	_, resolves := p.a.Names.Lookup(p.name)
	require.Equal(p.t, kept, resolves, "its name")
	_, learned := p.a.Switch.Forwarder().Station(overlay.MAC(p.b.name.AppendBytes(nil)))
	require.Equal(p.t, kept, learned, "its MAC address")
}

func announceAndStop(c *cluster, h *host) {
	h.Router.PrepareRestart(c.t.Context())
	h.stop()
}

func TestDirectPathOutlivesHub(t *testing.T) {
	t.Parallel()

	crash := func(_ *cluster, h *host) { h.stop() }
	leaves := layout{size: 3, leaves: []int{branch, 3}}
	for name, c := range map[string]struct {
		layout layout
		fault  func(*cluster, *host)
	}{
		"leaves, orderly stop":            {leaves, announceAndStop},
		"leaves, crash":                   {leaves, crash},
		"leaves, power cut":               {leaves, (*cluster).silence},
		"servers, orderly stop":           {layout{size: 3}, announceAndStop},
		"sparse, orderly stop":            {layout{size: 3, fullMesh: 2}, announceAndStop},
		"sparse, power cut":               {layout{size: 3, fullMesh: 2}, (*cluster).silence},
		"leaves, stop of one of two hubs": {layout{size: 4, leaves: []int{branch, 4}}, announceAndStop},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePair(t, c.layout, func(t *testing.T, p pair) {
				time.AfterFunc(time.Second, func() { c.fault(p.cluster, p.hosts[p.b.number-1]) })
				require.Zero(t, p.a.ping(p.b, fast, 20*time.Second).lost)

				time.Sleep(4 * time.Minute) // longer than a session may be idle
				p.requireB(presence.Detached, true)
				require.Zero(t, p.a.ping(p.b, fast, time.Second).lost)
			})
		})
	}
}

func TestDetachedPeerEnds(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct {
		end   func(pair)
		after time.Duration
		want  presence.State
	}{
		"power cut": {func(p pair) { p.silence(p.b) }, 40 * time.Second, presence.Suspect},
		"revoked":   {func(p pair) { p.a.Router.SetRevoked([]peer.Identity{{Name: p.b.name}}) }, 2 * time.Second, presence.Gone},
		"removed": {func(p pair) {
			_, err := p.a.IPAM.TakeOver(p.t.Context(), p.b.name)
			require.NoError(p.t, err)
		}, 2 * time.Second, presence.Gone},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePair(t, layout{size: 4, leaves: []int{branch, 4}}, func(t *testing.T, p pair) {
				_, err := p.a.IPAM.Allocate(t.Context(), "owner", netip.Prefix{})
				require.NoError(t, err)

				stopped := time.Now()
				announceAndStop(p.cluster, p.hosts[3])
				time.Sleep(time.Minute)

				seen := p.a.Router.Presence().Of(p.b.name)
				require.WithinDuration(t, stopped, seen.Since, time.Second)
				require.True(t, seen.Leaf)
				p.requireB(presence.Detached, true)

				c.end(p)
				time.Sleep(c.after)
				p.requireB(c.want, false)
				require.Empty(t, p.a.Switch.Sessions())
			})
		})
	}
}

// The watchers of an idle peer are right unless its direct path answers a new probe.
func TestVerdictOnPeerWithDirectPath(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct {
		cut  func(from, to int) bool
		want presence.State
	}{
		"it has failed":           {func(from, to int) bool { return from == 3 || to == 3 }, presence.Suspect},
		"it has lost its watcher": {func(from, to int) bool { return between(from, to, 2, 3) }, presence.Detached},
	} {
		t.Run(name, func(t *testing.T) {
			simulatePair(t, layout{size: 3, fullMesh: 2}, func(t *testing.T, p pair) {
				time.Sleep(30 * time.Second)
				p.setLines(lossy(1, c.cut))

				time.Sleep(10 * time.Second)
				p.requireB(c.want, true)
			})
		})
	}
}

func TestDetachedLeafIsDialled(t *testing.T) {
	l := layout{size: 3, leaves: []int{branch, 3}, lines: office, discover: true, targets: map[int][]int{branch: {2}, 3: {2}}}
	simulate(t, l, func(t *testing.T, c *cluster) {
		a, b := c.hosts[branch], c.hosts[3]
		a.ping(b, fast, 10*time.Second)

		announceAndStop(c, c.hosts[2])
		require.Zero(t, a.ping(b, fast, time.Second).lost)
		require.Equal(t, []int{3}, a.neighbours())
		require.Equal(t, presence.Present, a.Router.Presence().Of(b.name).State)
	})
}

// More leaves refuse the connection than the branch dials at a time.
func TestEachDetachedLeafGetsATurn(t *testing.T) {
	const last = 7
	l := layout{size: last, leaves: []int{branch}, lines: office, discover: true, targets: map[int][]int{branch: {2}}}
	for number := 3; number <= last; number++ {
		l.leaves = append(l.leaves, number)
		l.targets[number] = []int{2}
	}
	l.firewall = func(from, to int) bool { return to != 2 && (from != branch || to != last) }

	simulate(t, l, func(t *testing.T, c *cluster) {
		a := c.hosts[branch]
		for _, other := range c.hosts[3:] {
			a.ping(other, fast, 5*time.Second)
		}

		c.hosts[2].stop()
		time.Sleep(time.Minute)
		require.Equal(t, []int{last}, a.neighbours())
	})
}

// The stop of the middle host changes no connection of the two leaves, and their first attempts fail.
func TestDetachedLeafIsDialledAgain(t *testing.T) {
	var open atomic.Bool
	l := layout{size: 5, leaves: []int{branch, 5}, lines: office, discover: true, targets: map[int][]int{branch: {2}, 3: {2}, 4: {3}, 5: {4}}}
	l.firewall = func(from, to int) bool {
		allowed := open.Load() && between(from, to, branch, 5)
		return max(from, to)-min(from, to) > 1 && !allowed
	}

	simulate(t, l, func(t *testing.T, c *cluster) {
		a, b := c.hosts[branch], c.hosts[5]
		a.ping(b, fast, 30*time.Second)

		announceAndStop(c, c.hosts[3])
		time.Sleep(time.Minute)
		require.Equal(t, presence.Detached, a.Router.Presence().Of(b.name).State)

		open.Store(true)
		time.Sleep(5 * time.Minute)
		require.Contains(t, a.neighbours(), 5)
	})
}

// The session's idle time ends after the hub has failed, but before the connections to the hub time out.
func TestIdlePathOutlivesHub(t *testing.T) {
	simulatePair(t, layout{size: 3}, func(t *testing.T, p pair) {
		time.Sleep(100 * time.Second)
		p.silence(p.hosts[2])

		time.Sleep(2 * time.Minute)
		p.requireB(presence.Detached, true)
	})
}
