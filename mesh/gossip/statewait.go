package gossip

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// The first bytes of the unicasts with which a State asks for another peer's value (section 7 of
// docs/protocol/gossip-map.md).
const (
	requestType  = 2
	responseType = 3
	freshType    = 4 // a response from a peer that has not synchronized yet
)

// maxRequests limits the peers that are asked in one round, each of which responds with its whole value.
const maxRequests = 16

var errStateClosed = errors.New("the state is closed")

// A stateWaiter is a call of Flush that is waiting for another peer's value to include its own.
type stateWaiter[T any] struct {
	value T
	done  chan struct{}
}

// WaitSync blocks until the bus knows its members and the state has merged the complete value of
// one other peer. Call it after starting the bus, before a [State.Change] that depends on the
// current value. Once the state has synchronized, WaitSync returns immediately. A peer that has not
// synchronized yet either may lack data, so WaitSync settles for its value only if all other
// members are in that state, or after three seconds.
//
// WaitSync returns nil immediately if the bus has no other members and does not expect any. On a
// bus that implements neither [SizedBus] nor [SyncBus], that includes a peer that has not connected
// yet, so call WaitSync only after joining the cluster.
//
// On the first peer of a channel, and while a target is down, it behaves like [Map.WaitSync]. It fails if the
// bus cannot connect or has stopped, and with [ErrTooLarge] if another peer cannot send its value.
func (s *State[T]) WaitSync(ctx context.Context) error {
	wait := &syncWait{first: s.first, channel: channelOf(s.large.bus, s.sender)}
	round := 0
	return wait.run(ctx, s.large.bus, s.channel, func(ctx context.Context) error {
		if s.closed.Load() {
			return errStateClosed
		}

		s.first.checkTargets(wait.channel)
		s.first.acceptFreshSources(s.large.bus)
		if s.first.fresh() && !wait.skipProbe() {
			if s.first.stalled() {
				round = 0 // each response is a whole value
			}
			s.request(ctx, round)
			round++
			wait.endIfNobodyElse(ctx, nil)
		}
		return s.large.err()
	})
}

// WaitSyncReachable is like [State.WaitSync], but it does not wait for targets that are down. The state then
// counts as synchronized, although such a target may hold a later value.
func (s *State[T]) WaitSyncReachable(ctx context.Context) error {
	s.first.doWithoutTargets()
	return s.WaitSync(ctx)
}

// finishSync lets the first synchronization end even if the program never calls WaitSync.
func (s *State[T]) finishSync() {
	// Until a peer has been heard, NewState may still be setting s.sender.
	if !s.first.fresh() || !s.first.heard() {
		return
	}

	s.first.checkTargets(channelOf(s.large.bus, s.sender))
	if s.first.settled() {
		s.first.acceptFreshSources(s.large.bus)
	}
}

// Flush blocks until another peer has confirmed that its value includes all changes that were made
// before the call. It does not wait for every peer.
//
// Flush fails if ctx is done or the bus stops first, and with [ErrTooLarge] if the value is too
// large. It fails immediately with [ErrUnreachable] if the bus has no other members and does not
// expect any (see [SizedBus]). The Leave method of mesh.Router hands the value over without a call
// of Flush.
func (s *State[T]) Flush(ctx context.Context) error {
	s.mu.Lock()
	w := &stateWaiter[T]{s.value, make(chan struct{})}
	s.waiters[w] = struct{}{}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiters, w)
	}()
	round := 0
	err := await(ctx, s.large.bus, s.sender, w.done, func() error {
		if s.closed.Load() {
			return errStateClosed
		}
		if round > 3 { // the broadcast seems to have been lost
			s.sender.Gossip(s.whole())
		}
		s.request(ctx, round)
		round++
		return s.Err()
	})
	if err != nil {
		return fmt.Errorf("gossip: flush %s: %w", s.channel, err)
	}
	return nil
}

// A State that has heard from no peer for searchDelay begins to ask for the value, at most once in each
// searchPause. The pause keeps a large value that is on its way from being requested many times.
const (
	searchDelay = time.Second
	searchPause = 20 * time.Second
)

// search is the progress of searchIfUnheard. Only the receiver's goroutine uses it.
type search struct {
	due   time.Time // zero until the bus has other members
	round int
}

// searchIfUnheard asks members for their values if no gossip arrives. A peer that only relays the channel
// drops gossip that it has relayed before, so an unchanged value may never reach a new State behind that peer.
func (s *State[T]) searchIfUnheard() {
	switch now := time.Now(); {
	case s.first.heard() || len(s.large.bus.Members()) < 2:
	case s.search.due.IsZero():
		s.search.due = now.Add(searchDelay)
	case !now.Before(s.search.due):
		s.search.due = now.Add(searchPause)
		s.search.round = min(s.search.round+1, maxRequests)
		s.request(context.Background(), s.search.round+1)
	}
}

// request asks random subscribers for their values. They may not really have joined the channel, so each round
// asks more of them.
func (s *State[T]) request(ctx context.Context, round int) {
	ctx, cancel := context.WithTimeout(ctx, noticeTimeout)
	defer cancel()

	subscribers := channelOf(s.large.bus, s.sender).Subscribers()
	left := min(1+round*round, maxRequests)
	for _, i := range rand.Perm(len(subscribers)) {
		if left > 0 && s.sender.Unicast(ctx, subscribers[i], []byte{requestType}) == nil {
			left--
		}
	}
}

// respond sends the value to a peer that has asked for it.
func (s *State[T]) respond(to peer.Name) error {
	b, err := s.Value().MarshalBinary()
	if err != nil {
		return fmt.Errorf("encode state: %w", err)
	}

	s.finishSync()
	kind := byte(responseType)
	if s.first.fresh() {
		kind = freshType
	}

	ctx, cancel := context.WithTimeout(context.Background(), noticeTimeout)
	defer cancel()
	_ = s.sender.Unicast(ctx, to, append([]byte{kind}, b...)) // the peer asks again
	return nil
}

// confirm ends the flushes whose changes are included in the value of another peer.
func (s *State[T]) confirm(theirs T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.waiters {
		if _, more := theirs.Merge(w.value); !more {
			close(w.done)
			delete(s.waiters, w)
		}
	}
}
