package gossip

import (
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// A topicInbox holds the messages that wait for the callback of a Topic. The mutex of the Topic's map
// guards it.
type topicInbox struct {
	queue   []topicMessage // the current batch, and then later messages in order of arrival
	batch   int            // the number of sorted messages at the front of queue
	charged int            // for all of queue
	wake    chan struct{}
}

type topicMessage struct {
	key     string
	from    peer.Name
	payload string // shared with the map until the message expires
	expires time.Time
}

// push queues a message, and returns how many older messages had to make room. A message that the map still
// holds takes hardly any further memory, so only expired messages are dropped.
func (in *topicInbox) push(msg topicMessage, now time.Time) (dropped uint64) {
	in.queue = append(in.queue, msg)
	in.charged += topicOverhead + len(msg.payload)
	chans.Wake(in.wake)

	for in.charged > topicBudget && in.queue[0].expires.Before(now) {
		in.pop()
		dropped++
	}
	return dropped
}

// next removes the message to deliver next. Held and repaired messages can arrive just after later messages,
// so each batch is sorted by publisher and sequence number.
func (in *topicInbox) next() (msg topicMessage, ok bool) {
	if in.batch == 0 {
		slices.SortFunc(in.queue, func(a, b topicMessage) int { return strings.Compare(a.key, b.key) })
		in.batch = len(in.queue)
	}
	return in.pop()
}

// pop removes the first message.
func (in *topicInbox) pop() (msg topicMessage, ok bool) {
	if len(in.queue) == 0 {
		in.queue = nil // frees the array of a burst
		return topicMessage{}, false
	}

	msg = in.queue[0]
	in.queue[0] = topicMessage{}
	in.queue = in.queue[1:]
	in.batch = max(in.batch-1, 0)
	in.charged -= topicOverhead + len(msg.payload)
	return msg, true
}

// onChange queues a new entry of the map for the callback. The caller holds the map's mutex.
func (t *Topic) onChange(key string, _, exists bool) {
	m := t.messages
	if !exists || t.inbox == nil || m.closed || len(key) != topicKeySize {
		return
	}

	from, err := peer.FromBytes([]byte(key[:peer.NameSize]))
	if err != nil || from == t.self {
		return
	}

	// A restarted program must not receive the messages of the last minute again. Time in transit is missing
	// from the age, so a new message is never taken for an old message.
	expires := m.replica.Expiry(key)
	if published := expires.Add(-topicRetention); published.Before(t.opened) {
		return
	}

	payload, _ := m.replica.Get(key)
	if dropped := t.inbox.push(topicMessage{key, from, payload, expires}, time.Now()); dropped > 0 {
		m.channel.CountDropped(dropped)
	}
}

// onMissed counts messages that expired before they arrived. The caller holds the map's mutex.
//
// An expired message has no age. It was published before the Topic was opened if the Topic is younger than
// the retention time, and probably also if it is part of the first synchronization.
func (t *Topic) onMissed(messages uint64) {
	if t.inbox != nil && time.Since(t.opened) >= topicRetention && t.messages.first.heard() {
		t.messages.channel.CountDropped(messages)
	}
}

// deliver calls receive until the map is closed.
func (t *Topic) deliver(receive func(from peer.Name, msg []byte)) {
	m := t.messages
	for !chans.IsClosed(m.stopped) {
		m.mu.Lock()
		msg, ok := t.inbox.next()
		m.mu.Unlock()

		if ok {
			receive(msg.from, []byte(msg.payload))
			continue
		}

		select {
		case <-t.inbox.wake:
		case <-m.stopped:
		}
	}
}
