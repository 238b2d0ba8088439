package gossip_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// A silentBus has the members 1 and 2, and delivers nothing.
type silentBus struct {
	self     peer.Name
	receiver gossip.Receiver
	otherUID atomic.Uint64
	digests  atomic.Int64
}

func (b *silentBus) Join(_ string, r gossip.Receiver) (gossip.Sender, error) {
	b.receiver = r
	return b, nil
}

func (b *silentBus) Member(name peer.Name) (gossip.Member, bool) {
	if name == b.self {
		return b.Self(), true
	}
	return gossip.Member{Name: name, UID: peer.UID(b.otherUID.Load())}, true
}

func (b *silentBus) Self() gossip.Member                            { return gossip.Member{Name: b.self, UID: 1} }
func (*silentBus) Members() []gossip.Member                         { return []gossip.Member{{Name: 1}, {Name: 2}} }
func (*silentBus) Unicast(context.Context, peer.Name, []byte) error { return nil }
func (*silentBus) Broadcast(gossip.Data)                            {}
func (b *silentBus) Gossip(gossip.Data)                             { b.digests.Add(1) }

// A restarted peer's entries are missing until it has been pulled from, so a pull that went to its previous run must
// not block the map for the whole timeout.
func TestPullIsRepeatedAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func(name peer.Name) (*gossip.Map, *silentBus) {
			bus := &silentBus{self: name}
			bus.otherUID.Store(1)
			m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "test"})
			require.NoError(t, err)
			go func() { _ = m.Run(t.Context()) }()
			return m, bus
		}
		m, bus := start(1)
		source, sourceBus := start(2)
		require.NoError(t, source.Set("key", []byte("value")))
		time.Sleep(10 * time.Second) // the source no longer holds its write

		_, err := bus.receiver.OnGossip(sourceBus.receiver.State().Encode()[0])
		require.NoError(t, err)
		require.EqualValues(t, 1, m.Status().Pulls)
		digests := bus.digests.Load()

		bus.otherUID.Store(2)
		time.Sleep(1500 * time.Millisecond)
		require.EqualValues(t, 2, m.Status().Pulls)
		require.Greater(t, bus.digests.Load(), digests, "other peers are asked for their digests too")
	})
}
