package mesh

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

type eventData [][]byte

func eventOf(text string) eventData { return eventData{[]byte(text)} }

func (e eventData) Encode() [][]byte { return e }

func (e eventData) Merge(other gossip.Data) gossip.Data { return slices.Concat(e, other.(eventData)) }

// An eventChannel has no state, so anti-entropy cannot repair its losses.
type eventChannel struct {
	gossip.Sender

	mu   sync.Mutex
	seen []string
}

func joinEvents(t *testing.T, bus gossip.Bus) *eventChannel {
	c := &eventChannel{}
	sender, err := bus.Join("events", c)
	require.NoError(t, err)

	c.Sender = sender
	return c
}

func (*eventChannel) OnUnicast(peer.Name, []byte) error { return nil }
func (*eventChannel) OnPeerGone(peer.Name)              {}
func (*eventChannel) State() gossip.Data                { return nil }

func (c *eventChannel) OnBroadcast(_ peer.Name, msg []byte) (gossip.Data, error) {
	_, err := c.OnGossip(msg)
	return eventData{msg}, err
}

func (c *eventChannel) OnGossip(msg []byte) (gossip.Data, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if slices.Contains(c.seen, string(msg)) {
		return nil, nil
	}
	c.seen = append(c.seen, string(msg))
	return eventData{msg}, nil
}

func (c *eventChannel) received() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.seen)
}

func pairWithLeaf(t *testing.T) *simulation {
	return settledMesh(t, 2, func(i int, c *Config) { c.Leaf = i == 2 })
}

func TestNewReceiverGetsExactlyTheNewEvents(t *testing.T) {
	const request = 10 * time.Millisecond // in which a request of the new receiver would reach the sender

	for variant, tt := range map[string]struct {
		start          func(*testing.T) []*running
		broadcastAfter time.Duration
		gossipAfter    time.Duration
	}{
		"full mesh": {func(t *testing.T) []*running { return settledMesh(t, 12, nil).rs }, 0, 0},
		"relays":    {func(t *testing.T) []*running { return startTree(t, 5, inLine) }, 0, request},
		"leaf":      {func(t *testing.T) []*running { return pairWithLeaf(t).rs }, request, 0},
	} {
		t.Run(variant, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rs := tt.start(t)
				sender := joinEvents(t, rs[0])
				time.Sleep(time.Minute)
				sender.Broadcast(eventOf("old"))
				time.Sleep(5 * time.Second)

				late := joinEvents(t, rs[len(rs)-1])
				time.Sleep(tt.broadcastAfter)
				sender.Broadcast(eventOf("broadcast"))
				time.Sleep(tt.gossipAfter)
				sender.Gossip(eventOf("gossip"))

				time.Sleep(time.Minute)
				require.ElementsMatch(t, []string{"broadcast", "gossip"}, late.received())
			})
		})
	}
}

func TestLeafIsSparedTheEventsOfOtherChannels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := settledMesh(t, 3, func(i int, c *Config) { c.Leaf = i == 3 })
		leafBytes := func() (total uint64) {
			for _, n := range s.rs[2].view.Load().neighbours {
				_, received, _ := n.Stats()
				total += received
			}
			return total
		}

		// One sender is the leaf's uplink, and the other sender uses that uplink as a relay.
		const size = 100_000
		for i, r := range s.rs[:2] {
			sender, err := r.Join(fmt.Sprint("events", i), &eventChannel{})
			require.NoError(t, err)
			time.Sleep(time.Minute)

			before := leafBytes()
			sender.Broadcast(eventOf(strings.Repeat("b", size)))
			sender.Gossip(eventOf(strings.Repeat("g", size)))
			time.Sleep(time.Minute)
			require.Less(t, leafBytes()-before, uint64(size))
		}
	})
}
