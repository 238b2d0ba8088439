package gossip

import (
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/peer"
)

// A deferrable State forwards forwardBurst complete values at once, and then one per forwardInterval.
const (
	forwardBurst    = 4
	forwardInterval = 5 * time.Second
)

// Mergeable is a state-based CRDT. Merging a group of states must produce the same result
// regardless of their order and of any duplicates.
type Mergeable[T any] interface {
	encoding.BinaryMarshaler
	// Merge returns the union of the receiver and other, and reports whether the union differs from
	// the receiver. It must not modify either value.
	Merge(other T) (union T, more bool)
}

// State replicates a value to every peer that has joined a channel. Changes are broadcast
// immediately, and the bus's anti-entropy repairs lost updates. It is safe for concurrent use.
//
// Anti-entropy compares hashes of the encoded value, so equal values should have equal encodings. If the
// hashes differ, it sends the complete value in one message. A value that grows beyond [MaxMessage] no
// longer reaches new peers, which [State.Err] reports on both sides. Use a [Map] for large data.
type State[T Mergeable[T]] struct {
	channel string
	decode  func([]byte) (T, error)
	changed func(T)
	options stateOptions
	sender  Sender
	large   oversize
	first   *firstSync
	search  search
	closed  atomic.Bool

	mu       sync.Mutex
	value    T
	hash     func() []byte // of value; nil until the bus needs it
	waiters  map[*stateWaiter[T]]struct{}
	forwards ratelimit.Limiter // see mayForward
}

// A StateOption configures a [State].
type StateOption func(*stateOptions)

type stateOptions struct{ deferrable bool }

// Deferrable lets every change of a [State] reach a leaf late, which saves traffic on the leaf's slow or
// metered link; see [DeferrableData]. Use it on all peers, and only if no change revokes or restricts anything.
// While many peers join, a lost change may also take a few rounds of anti-entropy to reach all peers.
func Deferrable() StateOption { return func(o *stateOptions) { o.deferrable = true } }

// NewState joins a channel and returns a State holding the initial value.
//
// The decode function parses the output of the value's MarshalBinary method and must treat its
// input as untrusted. If changed is not nil, it is called, from one goroutine at a time, whenever
// another peer changes the value.
func NewState[T Mergeable[T]](bus Bus, channel string, initial T, decode func([]byte) (T, error), changed func(T), options ...StateOption) (*State[T], error) {
	switch {
	case bus == nil:
		return nil, errors.New("gossip: state: bus is required")
	case decode == nil:
		return nil, errors.New("gossip: state: decode is required")
	}
	s := &State[T]{
		channel: channel, decode: decode, changed: changed, value: initial,
		waiters: map[*stateWaiter[T]]struct{}{}, first: newFirstSync(),
		forwards: ratelimit.Limiter{Interval: forwardInterval, Burst: forwardBurst},
	}
	s.large.bus, s.large.remote = bus, map[peer.Name]uint64{}
	for _, option := range options {
		option(&s.options)
	}

	s.mu.Lock() // the bus may start, and call the receiver, as soon as Join returns
	defer s.mu.Unlock()
	sender, err := bus.Join(channel, (*stateReceiver[T])(s))
	if err != nil {
		return nil, err
	}
	s.sender = sender
	s.large.mu.Lock()
	defer s.large.mu.Unlock()
	s.large.sender = sender
	return s, nil
}

// Close leaves the channel, so that the bus releases the state and a new State can use the channel. Changes
// that have not been sent yet are lost; call [State.Flush] first to avoid that. Later changes stay local.
//
// Close is idempotent. If the bus cannot leave channels (see [Sender]), the state keeps replicating, and the
// error wraps [errors.ErrUnsupported].
func (s *State[T]) Close() error {
	if err := leaveNamed(s.sender, s.channel); err != nil {
		return err
	}
	s.closed.Store(true)
	return nil
}

// Value returns the current value. The value is shared, so the caller must not modify it.
func (s *State[T]) Value() T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.value
}

// Err returns an error that wraps [ErrTooLarge] if the local value is too large to be sent to other
// peers, or if another peer has reported that its value is. In the second case, the local value may be
// incomplete. The bus also logs both conditions and counts them as faults of the channel.
//
// Err encodes the value in order to measure it, so call it from a health check rather than after
// every change.
func (s *State[T]) Err() error {
	b, err := s.Value().MarshalBinary()
	if err != nil {
		return fmt.Errorf("gossip: encode state: %w", err)
	}
	if len(b) > MaxMessage {
		return tooLarge(s.large.bus.Self().Name, uint64(len(b)))
	}
	return s.large.err()
}

// Change calls f with the current value, merges the result into the state, and broadcasts the
// result if the state changed. The function f may return either the complete new value or only the
// additions. It must not modify its argument or call methods of the State.
func (s *State[T]) Change(f func(T) T) {
	delta, _, more := s.apply(f)
	if more {
		s.sender.Broadcast(s.update(delta))
	}
}

// apply merges the result of f into the value. It unlocks the state even if f or Merge panics,
// because the bus recovers from the panic and keeps using the state.
func (s *State[T]) apply(f func(T) T) (delta, value T, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delta = f(s.value)
	s.value, more = s.value.Merge(delta)
	if more {
		s.hash = nil
	}
	return delta, s.value, more
}

// merge merges a received value, and reports whether it was new. For the complete value of a peer, merged
// is not nil. It is called before the application is notified, which may block.
func (s *State[T]) merge(msg []byte, merged func()) (delta T, more bool, err error) {
	if delta, err = s.decode(msg); err != nil {
		return delta, false, err
	}
	_, value, more := s.apply(func(T) T { return delta })
	if merged != nil {
		s.confirm(delta)
		merged()
	}
	if more && s.changed != nil {
		s.changed(value)
	}
	return delta, more, nil
}

// stateReceiver has the methods for the bus, so that they are not public methods of State.
type stateReceiver[T Mergeable[T]] State[T]

func (r *stateReceiver[T]) OnUnicast(from peer.Name, msg []byte) error {
	switch {
	case len(msg) > 0 && msg[0] == requestType:
		return (*State[T])(r).respond(from)
	case len(msg) > 0 && (msg[0] == responseType || msg[0] == freshType):
		_, _, err := (*State[T])(r).merge(msg[1:], func() { r.first.merged(from, msg[0] == freshType) })
		return err
	}
	return r.large.receive(from, msg)
}

func (r *stateReceiver[T]) OnBroadcast(_ peer.Name, msg []byte) (Data, error) {
	delta, _, err := (*State[T])(r).merge(msg, nil)
	if err != nil {
		return nil, err
	}
	return (*State[T])(r).update(delta), nil
}

func (r *stateReceiver[T]) OnGossip(msg []byte) (Data, error) {
	// Gossip always carries a complete value, but does not say whose.
	delta, more, err := (*State[T])(r).merge(msg, func() { r.first.merged(0, true) })
	(*State[T])(r).finishSync()
	if err != nil || !more || !(*State[T])(r).mayForward() {
		return nil, err
	}
	return (*State[T])(r).update(delta), nil
}

// mayForward reports whether to pass a peer's complete value on. While many peers join, nearly every copy has
// news, so changes that can wait are then left to their broadcasts and to anti-entropy.
func (s *State[T]) mayForward() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.options.deferrable || s.forwards.Allow(time.Now())
}

func (r *stateReceiver[T]) OnPeerJoined(peer.Name) { r.large.notify(false) }

func (r *stateReceiver[T]) OnPeerGone(name peer.Name) { r.large.forget(name) }

func (r *stateReceiver[T]) State() Data {
	(*State[T])(r).searchIfUnheard()
	(*State[T])(r).finishSync()
	return (*State[T])(r).whole()
}

// update returns the Data for a change.
func (s *State[T]) update(delta T) Data {
	return stateData[T]{value: delta, canWait: s.options.deferrable}
}

// whole returns the Data for the complete value.
func (s *State[T]) whole() Data {
	s.mu.Lock()
	defer s.mu.Unlock()

	data := stateData[T]{value: s.value, large: &s.large}

	// WaitSync needs the value of a peer, even if that value is equal to the initial value.
	if !s.first.heard() {
		return wholeState{data, func() []byte { return nil }}
	}

	if s.hash == nil {
		s.hash = sync.OnceValue(func() []byte { return s.large.hash(data.value) })
	}
	return wholeState{data, s.hash}
}

// wholeState adds a digest to the stateData for a complete value.
type wholeState struct {
	Data
	hash func() []byte
}

func (w wholeState) Digest() []byte                   { return w.hash() }
func (w wholeState) Diff(digest []byte) (Data, error) { return unlessEqual(w, digest), nil }

// stateData is a value to be sent.
type stateData[T Mergeable[T]] struct {
	value   T
	large   *oversize // set if value is the complete state
	canWait bool
}

var _ DeferrableData = stateData[Set]{}

// CanWait implements [DeferrableData].
func (d stateData[T]) CanWait() bool { return d.canWait }

func (d stateData[T]) Encode() [][]byte {
	b, err := d.value.MarshalBinary()
	if err != nil {
		panic(fmt.Sprintf("gossip: state does not encode: %v", err)) // the bus counts it as the channel's fault
	}
	if d.large != nil {
		d.large.encoded(len(b))
	}
	return [][]byte{b}
}

func (d stateData[T]) Merge(other Data) Data {
	if whole, ok := other.(wholeState); ok {
		other = whole.Data
	}

	o, ok := other.(stateData[T])
	if !ok {
		return d
	}
	union, _ := d.value.Merge(o.value)
	return stateData[T]{value: union, large: cmp.Or(d.large, o.large), canWait: d.canWait && o.canWait}
}
