package gossip_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A subscriber is a Topic that records its messages as "from:message".
type subscriber struct {
	*gossip.Topic
	mu       sync.Mutex
	messages []string
}

func (c *cluster) node(name peer.Name) *gossiptest.Node {
	node := c.Node(gossip.Member{Name: name, UID: peer.NewUID()})
	node.Start()
	return node
}

func (c *cluster) subscribe(bus gossip.Bus) *subscriber {
	s := &subscriber{}
	s.Topic = c.open(bus, func(from peer.Name, msg []byte) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.messages = append(s.messages, strconv.Itoa(int(from))+":"+string(msg))
	})
	return s
}

func (c *cluster) open(bus gossip.Bus, receive func(peer.Name, []byte)) *gossip.Topic {
	topic, err := gossip.OpenTopic(bus, "topic", receive)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = topic.Close() })
	return topic
}

func (s *subscriber) take() (messages []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	messages, s.messages = s.messages, nil
	return messages
}

func TestTopicDeliversOnceDespiteLossAndDuplicates(t *testing.T) {
	for seed := range uint64(3) {
		simulate(t, gossiptest.Config{Seed: seed, Loss: 0.1, Duplicate: 0.3, Interval: 5 * time.Second}, func(t *testing.T, c *cluster) {
			c.node(9) // lacks the channel
			var all []*subscriber
			for name := range peer.Name(5) {
				all = append(all, c.subscribe(c.node(name+1)))
			}
			var first, second []string
			for i := range 100 {
				text := strconv.Itoa(i / 2) // equal payloads are still separate messages
				require.NoError(t, all[0].Publish(t.Context(), []byte(text)))
				require.NoError(t, all[1].Publish(t.Context(), nil))
				first, second = append(first, "1:"+text), append(second, "2:")
				time.Sleep(50 * time.Millisecond)
			}
			time.Sleep(3 * time.Minute)
			require.ElementsMatch(t, second, all[0].take())
			require.ElementsMatch(t, first, all[1].take())
			for _, s := range all[2:] {
				require.ElementsMatch(t, append(first, second...), s.take())
			}
		})
	}
}

func TestTopicRepairsShortPartitionsOnly(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		a, b := c.subscribe(c.node(1)), c.subscribe(c.node(2))
		time.Sleep(time.Second)
		c.Partition([]peer.Name{1})
		require.NoError(t, a.Publish(t.Context(), []byte("expires")))
		time.Sleep(20 * time.Second)
		require.NoError(t, a.Publish(t.Context(), []byte("survives")))
		time.Sleep(45 * time.Second)
		c.Heal()
		time.Sleep(time.Minute)
		require.Equal(t, []string{"1:survives"}, b.take())
		require.EqualValues(t, 1, c.Stats().Overflowed)

		c.subscribe(c.node(3))
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, 1, c.Stats().Overflowed, "a later subscriber has missed nothing")
	})
}

func TestReopenedTopicGetsNoOldMessages(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		node := c.node(2)
		a, b := c.subscribe(c.node(1)), c.subscribe(node)
		require.NoError(t, a.Publish(t.Context(), []byte("old")))
		time.Sleep(time.Second)
		require.NoError(t, b.Publish(t.Context(), []byte("bye")))
		require.NoError(t, b.Close())
		require.ErrorIs(t, b.Publish(t.Context(), nil), net.ErrClosed)

		again := c.subscribe(node)
		require.NoError(t, a.Publish(t.Context(), []byte("new")))
		require.NoError(t, again.Publish(t.Context(), []byte("back")))
		time.Sleep(time.Second)
		require.Equal(t, []string{"2:bye", "2:back"}, a.take())
		require.Equal(t, []string{"1:old"}, b.take())
		require.Equal(t, []string{"1:new"}, again.take())
	})
}

func TestTopicLimitsItsMemory(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		topic, large, start := c.open(c.node(1), nil), make([]byte, 1<<20), time.Now()
		require.ErrorContains(t, topic.Publish(t.Context(), append(large, 0)), "exceeds the limit")
		for range 31 {
			require.NoError(t, topic.Publish(t.Context(), large))
		}
		require.Zero(t, time.Since(start))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, topic.Publish(ctx, large), context.DeadlineExceeded)
		require.NoError(t, topic.Publish(t.Context(), large))
		require.Equal(t, time.Minute, time.Since(start))
	})
}

func TestTopicCallbackMayBlockAndClose(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		publisher, topics, calls := c.subscribe(c.node(1)), make(chan *gossip.Topic, 1), make(chan error, 2)
		blocked := c.open(c.node(2), func(peer.Name, []byte) { calls <- (<-topics).Close() })
		c.open(c.node(3), nil)
		behind := c.subscribe(c.node(4)) // a child of peer 2 in the broadcast tree
		for _, text := range []string{"a", "b"} {
			time.Sleep(time.Second)
			require.NoError(t, publisher.Publish(t.Context(), []byte(text)))
		}
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, []string{"1:a", "1:b"}, behind.take())
		topics <- blocked
		time.Sleep(time.Second)
		require.Len(t, calls, 1)
		require.NoError(t, <-calls)
	})
}

func TestTopicIgnoresForeignEntries(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		s := c.subscribe(c.node(1))
		m, err := gossip.NewMap(gossip.MapConfig{Bus: c.node(2), Channel: "topic"})
		require.NoError(t, err)
		c.running.Go(func() { _ = m.Run(t.Context()) })
		for size := range 30 {
			require.NoError(t, m.Set(string(make([]byte, size)), nil, gossip.WithTTL(time.Minute)))
		}
		time.Sleep(time.Second)
		require.Empty(t, s.take())
	})
}

func TestClosedMapCanBeReplaced(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		other, node := c.start(1, 0), c.node(2)
		open := func() (mapPeer, chan error) {
			m, err := gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "kv"})
			require.NoError(t, err)
			done := make(chan error, 1)
			go func() { done <- m.Run(t.Context()) }()
			require.NoError(t, m.WaitSync(t.Context()))
			return mapPeer{Map: m}, done
		}
		old, done := open()
		c.set(old, "member", "old", gossip.WhileMember())
		require.NoError(t, old.Flush(t.Context()))
		require.NoError(t, old.Close())
		require.NoError(t, old.Close())
		require.NoError(t, <-done)
		require.Error(t, old.Set("key", nil))
		require.Error(t, old.Flush(t.Context()))
		for range old.Watch(t.Context()) { // ends
		}

		again, _ := open()
		c.set(again, "key", "new")
		time.Sleep(5 * time.Second)
		c.expect(map[string]string{"member": "old", "key": "new"}, other, again)
		pulls := again.Status().Pulls
		time.Sleep(2 * time.Minute)
		require.Equal(t, pulls, again.Status().Pulls, "the digests still differ")
	})
}

func TestClosedStateCanBeReplaced(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		open := func(bus gossip.Bus, initial ...string) *gossip.State[gossip.Set] {
			s, err := gossip.NewState(bus, "set", gossip.Set(initial), gossip.DecodeSet, nil)
			require.NoError(t, err)
			return s
		}
		node := c.node(2)
		old := open(node)
		require.NoError(t, old.Close())
		open(c.node(1), "a")
		require.ErrorContains(t, old.WaitSync(t.Context()), "closed")
		require.ErrorContains(t, old.Flush(t.Context()), "closed")
		again := open(node)
		time.Sleep(time.Second)
		require.Equal(t, gossip.Set{"a"}, again.Value())
		require.Empty(t, old.Value())
	})
}

// fixedChannels is a bus whose senders cannot be closed.
type fixedChannels struct{ gossip.Bus }

func (b fixedChannels) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	sender, err := b.Bus.Join(channel, r)
	return struct{ gossip.Sender }{sender}, err
}

func TestTopicOnABusThatCannotLeaveChannels(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		a, b := c.subscribe(fixedChannels{c.node(1)}), c.subscribe(fixedChannels{c.node(2)})
		require.NoError(t, a.Publish(t.Context(), []byte("open")))
		time.Sleep(time.Second)
		require.ErrorIs(t, b.Close(), errors.ErrUnsupported)
		require.NoError(t, a.Publish(t.Context(), []byte("closed")))
		time.Sleep(time.Second)
		require.Equal(t, []string{"1:open"}, b.take())
	})
}

func TestFirstPeerOfAChannelOnTheFakeBus(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		c.node(1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, c.start(2, 0).WaitSync(ctx))

		// This bus cannot tell who has joined.
		m, err := gossip.NewMap(gossip.MapConfig{Bus: fixedChannels{c.node(3)}, Channel: "other"})
		require.NoError(t, err)
		require.ErrorIs(t, m.WaitSync(ctx), context.DeadlineExceeded)
	})
}
