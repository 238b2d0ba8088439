package wantest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

// Host 3 is closer to host 7 than the uplink 2, but its next hop 6 is no farther from the leaf than host 3 itself.
// It would therefore drop the leaf's frames.
func TestStandbyIsNoRelayToDistantHosts(t *testing.T) {
	targets := map[int][]int{branch: {2}, 2: {4, 5}, 3: {4, 6}, 6: {5, 7}}
	simulate(t, layout{size: 7, leaves: []int{branch}, targets: targets}, func(t *testing.T, c *cluster) {
		c.dial(branch, 3)
		time.Sleep(time.Minute)
		require.Zero(t, c.hosts[branch].ping(c.hosts[7], time.Second, time.Minute).lost)
	})
}

// All hosts have the same list of peers, so the leaves connect to each other while the only other host is away.
func TestLeavesReturnToTheirHub(t *testing.T) {
	targets := map[int][]int{1: {2, 3, 4}, 3: {1, 2, 4}, 4: {1, 2, 3}}
	simulate(t, layout{size: 4, leaves: []int{1, 3, 4}, targets: targets}, func(t *testing.T, c *cluster) {
		requireAllReach := func() {
			for _, from := range c.hosts[1:] {
				require.LessOrEqual(t, len(from.neighbours()), 3)
				for _, to := range c.hosts[from.number+1:] {
					require.Zero(t, from.ping(to, fast, time.Second).lost, "from %d to %d", from.number, to.number)
				}
			}
		}
		requireAllReach()

		c.silence(c.hosts[2])
		time.Sleep(3 * time.Minute)
		c.setLines(office)
		time.Sleep(2 * time.Minute)
		requireAllReach()
	})
}

// The leaf has a connection to each half of a partition, but frames cannot cross it.
func TestLeafDoesNotHidePartition(t *testing.T) {
	bothShapes(t, layout{size: 5}, func(t *testing.T, c *cluster) {
		c.setLines(lossy(1, func(from, to int) bool { return !uplinkOf(from, to) && from%2 != to%2 }))
		time.Sleep(5 * time.Minute)
		for _, h := range c.hosts[2:] {
			require.Len(t, h.Router.Peers(), 3, "host %d", h.number)
		}

		c.setLines(office)
		time.Sleep(time.Minute)
		for _, h := range c.hosts[1:] {
			require.Len(t, h.Router.Peers(), 5, "host %d", h.number)
		}
		require.Zero(t, c.hosts[4].ping(c.hosts[5], fast, time.Second).lost)
	})
}

// A text is a gossip state in which the longest value wins.
type text []byte

func (t text) MarshalBinary() ([]byte, error) { return t, nil }

func (t text) Merge(other text) (text, bool) {
	if len(other) > len(t) {
		return other, true
	}
	return t, false
}

// The neighbours of the leaf have not joined its channel, so they cannot tell that the leaf has the state already.
func TestRelayedChannelIsRarelyRepeatedToLeaf(t *testing.T) {
	simulate(t, layout{size: 4, leaves: []int{branch}}, func(t *testing.T, c *cluster) {
		const size = 20_000
		decode := func(b []byte) (text, error) { return slices.Clone(b), nil }
		_, err := gossip.NewState(c.hosts[4].Router, "text", make(text, size), decode, nil)
		require.NoError(t, err)
		state, err := gossip.NewState(c.hosts[branch].Router, "text", nil, decode, nil)
		require.NoError(t, err)

		time.Sleep(time.Minute)
		require.Len(t, state.Value(), size)

		_, before := c.bytes()
		time.Sleep(10 * time.Minute)
		_, after := c.bytes()
		require.Less(t, after-before, 8*size, "every gossip interval would make 20 copies")
	})
}

// Two leaves have no direct path. Host 2 is next door, and host 3 is on another continent.
func TestUplinkReturnsToNearHub(t *testing.T) {
	lines := func(from, to int) line {
		switch {
		case between(from, to, branch, 4):
			return line{loss: 1}
		case from == 3 || to == 3:
			return line{delay: 80 * ms}
		}
		return line{delay: 5 * ms}
	}
	simulate(t, layout{size: 4, leaves: []int{branch, 4}, lines: lines}, func(t *testing.T, c *cluster) {
		a, b := c.hosts[branch], c.hosts[4]
		c.setLines(func(from, to int) line {
			if from == 2 || to == 2 {
				return line{loss: 1}
			}
			return lines(from, to)
		})
		require.Greater(t, a.ping(b, fast, 20*time.Second).median, 300*ms)

		c.setLines(lines)
		a.ping(b, fast, 45*time.Second)
		require.Less(t, a.ping(b, fast, 5*time.Second).median, 25*ms)
	})
}

func TestLossyUplinkIsLeftInBothDirections(t *testing.T) {
	bothShapes(t, layout{size: 4}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		hub := c.uplink(leaf)
		c.setLines(lossy(0.1, func(from, to int) bool { return between(from, to, branch, hub.number) }))

		leaf.ping(hub, fast, time.Minute)
		r := leaf.ping(hub, fast, time.Minute)
		require.Zero(t, r.lost+r.duplicated)
	})
}

// The upload goes to a third host, so the links to both neighbours are idle and see its queue at different times.
func TestQueueDoesNotMoveTheUplink(t *testing.T) {
	simulate(t, layout{size: 4, leaves: []int{branch}, lines: office}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		uplink := c.uplink(leaf).number
		queued := func(from, to int) line {
			l := office(from, to)
			if from == branch {
				l.delay += 400 * ms
			}
			return l
		}

		for _, lines := range []func(from, to int) line{queued, office} {
			c.setLines(lines)
			for range 300 {
				time.Sleep(time.Second)
				require.Equal(t, uplink, c.uplink(leaf).number)
			}
		}
	})
}

func TestLeafSurvivesBothNeighbours(t *testing.T) {
	bothShapes(t, layout{size: 5, nat: true}, func(t *testing.T, c *cluster) {
		leaf := c.hosts[branch]
		dead := leaf.neighbours()
		c.setLines(lossy(1, func(from, to int) bool { return slices.Contains(dead, from) || slices.Contains(dead, to) }))

		time.Sleep(90 * time.Second)
		require.Zero(t, c.hosts[5].ping(leaf, fast, time.Second).lost)
	})
}
