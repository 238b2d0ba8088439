package gossip

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip/internal/replica"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// topicRetention is how long peers keep a message for the peers that have missed it. It covers two
	// rounds of anti-entropy at the default interval. It is part of the protocol, because receivers
	// compute the age of a message from its remaining TTL.
	topicRetention = time.Minute
	// topicBudget limits the retained messages of one publisher, in bytes. Each message is charged
	// topicOverhead in addition to its payload, which is about the memory of a map entry.
	topicBudget   = 32 << 20
	topicOverhead = 256
	// topicLinger is how long Close waits for a confirmation, like the Leave method of mesh.Router.
	topicLinger = 2 * time.Second
	// topicKeySize covers the publisher's name, the ID of its Topic and the sequence number.
	topicKeySize = peer.NameSize + 8 + 8
)

// A Topic sends messages to all other peers that have opened the same channel. It runs on any [Bus].
//
//   - A Topic receives each message at most once, and messages are never merged. It does not receive the
//     messages of the local peer, nor messages that were published before it was opened, unless they were
//     still in transit.
//   - The peers on the channel keep a message for one minute, and repair losses during that time. A peer
//     misses the message if it is cut off for most of that minute, or if its callback falls behind by both
//     a minute and 32 MiB. The status of a mesh.Router counts such messages in the channel's field Dropped.
//   - The messages of one publisher usually arrive in order, but a repaired message may follow later messages.
//   - A peer can publish 32 MiB per minute, where each message counts 256 bytes more than its length. That
//     also limits the memory that one publisher takes on every other peer.
//
// A Topic is safe for concurrent use.
type Topic struct {
	messages *Map        // section 8 of docs/protocol/gossip-map.md describes the entries
	inbox    *topicInbox // nil if this peer only publishes
	self     peer.Name
	id       uint64
	opened   time.Time
	running  sync.WaitGroup

	mu       sync.Mutex
	sequence uint64
	retained []retainedMessage // the local messages that have not expired, oldest first
	charged  int               // for all of retained
}

type retainedMessage struct {
	expires time.Time
	charge  int
}

// OpenTopic joins a channel, and calls receive for each message of another peer until [Topic.Close] is
// called. The calls come from one goroutine, which delays nothing else if it blocks. The function may keep
// msg, and may call the methods of the Topic. It may be nil if this peer only publishes.
func OpenTopic(bus Bus, channel string, receive func(from peer.Name, msg []byte)) (*Topic, error) {
	switch {
	case bus == nil:
		return nil, errors.New("gossip: topic: bus is required")
	case channel == "":
		return nil, errors.New("gossip: topic: channel is required")
	}

	t := &Topic{self: bus.Self().Name, id: rand.Uint64(), opened: time.Now()}
	if receive != nil {
		t.inbox = &topicInbox{wake: make(chan struct{}, 1)}
	}
	if _, err := newMap(MapConfig{Bus: bus, Channel: channel}, t); err != nil {
		return nil, err
	}

	t.running.Go(func() { _ = t.messages.Run(context.Background()) }) // only a second call of Run fails
	if receive != nil {
		go t.deliver(receive)
	}
	return t, nil
}

// Publish sends a copy of msg, which may have up to 1 MiB, and does not wait for its delivery. It may be
// called before the peer has joined the mesh. A new Topic holds its messages until it has heard from another
// Topic on the channel, or for three seconds after another peer has appeared.
//
// Publish blocks only while this peer has used up its 32 MiB per minute. If ctx is done first, the message
// is not sent. Publish fails with [net.ErrClosed] after Close, if the peer is leaving the mesh, or if the
// bus has stopped.
func (t *Topic) Publish(ctx context.Context, msg []byte) error {
	if err := t.publish(ctx, msg); err != nil {
		return fmt.Errorf("gossip: publish to %s: %w", t.messages.config.Channel, err)
	}
	return nil
}

func (t *Topic) publish(ctx context.Context, msg []byte) error {
	if len(msg) > replica.MaxValue {
		return fmt.Errorf("message of %d bytes exceeds the limit of %d", len(msg), replica.MaxValue)
	}
	for {
		wait, err := t.tryPublish(msg)
		if wait == 0 {
			return err
		}
		select {
		case <-time.After(wait):
		case <-t.messages.stopped:
			return net.ErrClosed
		case <-t.messages.channel.Stopped():
			return StopError(t.messages.sender)
		case <-ctx.Done():
			return fmt.Errorf("rate limit of %d MiB per minute reached: %w", topicBudget>>20, ctx.Err())
		}
	}
}

// tryPublish stores a message, or returns how long to wait if the budget has no room for it.
func (t *Topic) tryPublish(msg []byte) (wait time.Duration, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, charge := time.Now(), topicOverhead+len(msg)
	t.expire(now)
	if t.charged+charge > topicBudget {
		return t.retained[0].expires.Sub(now), nil
	}
	t.sequence++
	key := t.self.AppendBytes(make([]byte, 0, topicKeySize))
	key = binary.BigEndian.AppendUint64(key, t.id)
	key = binary.BigEndian.AppendUint64(key, t.sequence)
	if t.messages.Set(string(key), msg, WithTTL(topicRetention)) != nil { // the arguments are valid, so the map has stopped
		return 0, cmp.Or(StopError(t.messages.sender), net.ErrClosed)
	}
	t.retained = append(t.retained, retainedMessage{now.Add(topicRetention), charge})
	t.charged += charge
	return 0, nil
}

// expire returns the charges of expired messages to the budget. The caller holds mu.
func (t *Topic) expire(now time.Time) {
	for len(t.retained) > 0 && !t.retained[0].expires.After(now) {
		t.charged -= t.retained[0].charge
		t.retained = t.retained[1:]
	}
}

// mayHaveSubscribers reports whether another peer may have opened the topic.
func (t *Topic) mayHaveSubscribers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, topicLinger/4) // a frozen peer must leave time for the handover
	defer cancel()

	channel := t.messages.channel
	return len(channel.Subscribers()) > 0 || !channel.NobodyJoined(ctx, nil)
}

// hasRetained reports whether this peer has published a message that has not expired yet.
func (t *Topic) hasRetained() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expire(time.Now())
	return len(t.retained) > 0
}

// Close stops the Topic and leaves its channel. If this peer has published in the last minute, Close first
// waits up to two seconds for another peer to take the messages over, as the Leave method of mesh.Router
// does. It does not wait for a callback that is running.
//
// Close is idempotent. If the bus cannot leave channels (see [Sender]), the Topic stops anyway, and the error
// wraps [errors.ErrUnsupported].
func (t *Topic) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), topicLinger)
	defer cancel()
	if t.hasRetained() && t.mayHaveSubscribers(ctx) {
		_ = mapReceiver{t.messages}.OnLeave(ctx) // it is no error if the subscribers have left meanwhile
	}

	err := t.messages.Close()
	t.running.Wait()
	return err
}
