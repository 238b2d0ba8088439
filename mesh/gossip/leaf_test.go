package gossip_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A spy is a peer's bus for one channel. It shows what the component receives and forwards.
type spy struct {
	*gossiptest.Node
	gossip.JoinReceiver

	gossiped  atomic.Int64
	forwarded atomic.Pointer[gossip.Data]
}

func (s *spy) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	s.JoinReceiver = r.(gossip.JoinReceiver)
	return s.Node.Join(channel, s)
}

func (s *spy) OnGossip(msg []byte) (gossip.Data, error) {
	s.gossiped.Add(1)
	return s.JoinReceiver.OnGossip(msg)
}

func (s *spy) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	data, err := s.JoinReceiver.OnBroadcast(from, msg)
	s.forwarded.Store(&data)
	return data, err
}

// spies returns the buses of two ordinary peers and a leaf.
func (c *cluster) spies() (list []*spy) {
	for name := peer.Name(1); name <= 3; name++ {
		list = append(list, &spy{Node: c.Node(gossip.Member{Name: name, UID: 1, Leaf: name == 3})})
	}
	return list
}

func requireNoGossip(t *testing.T, spies []*spy) {
	t.Helper()

	time.Sleep(time.Minute)
	for _, s := range spies {
		s.gossiped.Store(0)
	}

	time.Sleep(11 * time.Minute)
	for _, s := range spies {
		require.Zero(t, s.gossiped.Load())
	}
}

func isNewKey(w gossip.MapWrite) bool { return !w.Replaces }

func TestMapOnALeaf(t *testing.T) {
	simulate(t, gossiptest.Config{Seed: 1}, func(t *testing.T, c *cluster) {
		spies := c.spies()
		var maps, withoutRule []*gossip.Map
		for _, s := range spies {
			plain, err := gossip.NewMap(gossip.MapConfig{Bus: s.Node, Channel: "plain"})
			require.NoError(t, err)
			c.running.Go(func() { _ = plain.Run(t.Context()) })
			withoutRule = append(withoutRule, plain)

			m, err := gossip.NewMap(gossip.MapConfig{Bus: s, Channel: "kv", CanWait: isNewKey})
			require.NoError(t, err)
			c.running.Go(func() { _ = m.Run(t.Context()) })
			s.Start()
			maps = append(maps, m)
		}
		writer, leaf := maps[0], maps[2]
		time.Sleep(time.Minute)

		// write returns the data that the other ordinary peer would forward to a leaf. An empty value deletes.
		write := func(key, value string, canWait bool) gossip.Data {
			t.Helper()
			if value == "" {
				require.NoError(t, writer.Delete(key))
			} else {
				require.NoError(t, writer.Set(key, []byte(value)))
			}

			time.Sleep(time.Second)
			got, _ := leaf.Get(key)
			require.Equal(t, canWait, string(got) != value)

			time.Sleep(15 * time.Second)
			got, _ = leaf.Get(key)
			require.Equal(t, value, string(got))

			forwarded := *spies[1].forwarded.Load()
			require.Equal(t, canWait, gossip.CanWait(forwarded))
			return forwarded
		}

		require.NoError(t, withoutRule[0].Set("a", []byte("new")))
		time.Sleep(time.Second)
		_, arrived := withoutRule[2].Get("a")
		require.True(t, arrived, "without a rule, no write waits")

		added := write("a", "new", true)
		replaced := write("a", "replaced", false)
		write("a", "", false)

		require.True(t, gossip.CanWait(added.Merge(added)))
		require.False(t, gossip.CanWait(added.Merge(replaced)))
		require.False(t, gossip.CanWait(replaced.Merge(added)))
		require.False(t, gossip.CanWait(spies[1].State()))

		requireNoGossip(t, spies)
	})
}

// A holdingBus keeps broadcasts instead of sending them. Like a mesh without leaves, it never asks whether
// they can wait.
type holdingBus struct {
	gossip.Bus
	gossip.Sender
	receiver gossip.Receiver
	last     gossip.Data
}

func (b *holdingBus) Join(channel string, r gossip.Receiver) (_ gossip.Sender, err error) {
	b.receiver = r
	b.Sender, err = b.Bus.Join(channel, r)
	return b, err
}

func (b *holdingBus) Broadcast(data gossip.Data) { b.last = data }

func TestMapClassifiesOnlyOnDemand(t *testing.T) {
	simulate(t, gossiptest.Config{Seed: 1}, func(t *testing.T, c *cluster) {
		calls := 0
		rule := func(w gossip.MapWrite) bool { calls++; return isNewKey(w) }

		var buses []*holdingBus
		var maps []*gossip.Map
		for _, s := range c.spies()[:2] {
			bus := &holdingBus{Bus: s.Node}
			m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "kv", CanWait: rule})
			require.NoError(t, err)
			c.running.Go(func() { _ = m.Run(t.Context()) })
			s.Start()
			buses = append(buses, bus)
			maps = append(maps, m)
		}
		time.Sleep(time.Minute)

		require.NoError(t, maps[0].Set("a", []byte("new")))
		forwarded, err := buses[1].receiver.OnBroadcast(1, buses[0].last.Encode()[0])
		require.NoError(t, err)
		forwarded.Merge(forwarded).Encode()
		require.Zero(t, calls)

		require.True(t, gossip.CanWait(forwarded))
		require.True(t, gossip.CanWait(forwarded))
		require.Equal(t, 1, calls)
	})
}

func TestStateOnALeaf(t *testing.T) {
	simulate(t, gossiptest.Config{Seed: 1}, func(t *testing.T, c *cluster) {
		spies := c.spies()
		var states, withoutOption []*gossip.State[natural]
		var plainSpies []*spy
		for _, s := range spies {
			plainSpy := &spy{Node: s.Node}
			plain, err := gossip.NewState(plainSpy, "plain", natural(0), decodeNatural, nil)
			require.NoError(t, err)
			withoutOption = append(withoutOption, plain)
			plainSpies = append(plainSpies, plainSpy)

			state, err := gossip.NewState(s, "n", natural(0), decodeNatural, nil, gossip.Deferrable())
			require.NoError(t, err)
			s.Start()
			states = append(states, state)
		}
		writer, leaf := states[0], states[2]
		requireNoGossip(t, spies)

		withoutOption[0].Change(func(natural) natural { return 1 })
		time.Sleep(time.Second)
		require.EqualValues(t, 1, withoutOption[2].Value(), "by default, no change waits")
		urgent := *plainSpies[1].forwarded.Load()

		writer.Change(func(natural) natural { return 2 })
		time.Sleep(time.Second)
		require.Zero(t, leaf.Value())
		time.Sleep(15 * time.Second)
		require.EqualValues(t, 2, leaf.Value())

		routine := *spies[1].forwarded.Load()
		require.True(t, gossip.CanWait(routine.Merge(routine)))
		require.False(t, gossip.CanWait(routine.Merge(urgent)))
		require.False(t, gossip.CanWait(urgent.Merge(routine)))
		require.False(t, gossip.CanWait(routine.Merge(spies[1].State())))

		// The broadcast is lost, so the hashes differ.
		c.Partition([]peer.Name{3})
		writer.Change(func(natural) natural { return 3 })
		time.Sleep(time.Minute)
		c.Heal()
		requireNoGossip(t, spies)
		require.EqualValues(t, 3, leaf.Value())
	})
}
