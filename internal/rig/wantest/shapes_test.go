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
