package mesh

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	maxInbox         = 1024      // gossip and broadcasts that wait for a channel's receiver
	maxInboxBytes    = 32 << 20  // their total size; plain unicasts may take as much again
	maxStreamedBytes = 256 << 10 // unicasts from streams, which wait for room and so need only a short queue
	messageOverhead  = 256       // bytes charged for each queued message in addition to its payload
	maxMemberChanges = 2 * topology.MaxPeers
)

// A delivery is a message for a channel's receiver.
type delivery struct {
	wire.Message
	via peer.Name // the neighbour that sent it; zero if it arrived on a stream
}

// backlog is the work that waits for a channel's receiver.
type backlog struct {
	messages      []delivery
	members       []memberChange
	early         []receivedBroadcast // their sources have got a tree
	stateTo       []*neighbour        // the neighbours that need the state
	toAnybody     bool                // stateTo includes neighbours that seem to lead to no subscriber
	antiEntropy   bool                // send the state to some random neighbours too
	late          bool                // the channel was joined while the router ran, and has to fetch the state
	repeat        bool                // some subscribers may lack the recent broadcasts
	offers, pulls byNeighbour
	processed     chan struct{} // closed after all of this work; may be nil

	gossip, unicasts, streamed quota // of messages
}

// sendState adds a neighbour, which may be nil, to stateTo.
func (b *backlog) sendState(n *neighbour) {
	if n != nil && !slices.Contains(b.stateTo, n) {
		b.stateTo = append(b.stateTo, n)
	}
}

type memberChange struct {
	name   peer.Name
	joined bool // false if the peer has left
}

// An inbox is a bounded backlog that is safe for concurrent use.
type inbox struct {
	mu sync.Mutex
	backlog
	wake  chan struct{}
	taken loop.Signal
}

// update changes the backlog and wakes the channel's goroutine.
func (in *inbox) update(f func(*backlog)) {
	in.mu.Lock()
	f(&in.backlog)
	in.mu.Unlock()
	chans.Wake(in.wake)
}

// addMessage queues a message if there is room. Unicasts have their own quota, because anti-entropy does
// not repair their loss.
func (in *inbox) addMessage(m delivery) (added bool) {
	in.update(func(b *backlog) {
		if m.Tag == wire.TagUnicast {
			added = b.unicasts.charge(m.Message, math.MaxInt, maxInboxBytes)
		} else {
			added = b.gossip.charge(m.Message, maxInbox, maxInboxBytes)
		}
		if added {
			b.messages = append(b.messages, m)
		}
	})
	return added
}

// addEarly queues a broadcast for forwarding, because its source has got a tree.
func (in *inbox) addEarly(early receivedBroadcast) {
	in.update(func(b *backlog) { b.early = append(b.early, early) })
}

// addStreamed queues a unicast that arrived on a stream. It waits for room until ctx is done.
func (in *inbox) addStreamed(ctx context.Context, m wire.Message) {
	for ctx.Err() == nil {
		var taken <-chan struct{}
		in.update(func(b *backlog) {
			if b.streamed.charge(m, maxInbox, maxStreamedBytes) {
				b.messages = append(b.messages, delivery{Message: m})
			} else {
				taken = in.taken.Next()
			}
		})
		if taken == nil {
			return
		}
		select {
		case <-taken:
		case <-ctx.Done():
		}
	}
}

func (in *inbox) take() (b backlog) {
	in.mu.Lock()
	defer in.mu.Unlock()
	b, in.backlog = in.backlog, backlog{}
	in.taken.Notify()
	return b
}

// A quota counts the queued messages of one class.
type quota struct{ messages, bytes int }

// charge counts m if it fits. An unused quota has room for one message of any size.
func (q *quota) charge(m wire.Message, maxMessages, maxBytes int) bool {
	size := messageOverhead + len(m.Payload)
	if q.messages > 0 && (q.messages >= maxMessages || q.bytes+size > maxBytes) {
		return false
	}
	q.messages, q.bytes = q.messages+1, q.bytes+size
	return true
}
