package gossip

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/internal/link/optional"
	"github.com/overweave/overweave/mesh/peer"
)

// The pause before each probe of WaitSync and Flush doubles from minProbePause to maxProbePause. The first
// pause gives a broadcast a head start, so that the first probe of Flush usually succeeds.
const (
	minProbePause = 10 * time.Millisecond
	maxProbePause = 500 * time.Millisecond
)

var (
	errAlone      = fmt.Errorf("%w: the mesh has no other members", ErrUnreachable)
	errNoResponse = errors.New("no peer on the channel has responded in full")
)

// await blocks until done is closed. Meanwhile, once the bus knows its members, it calls probe with
// exponential backoff. It fails if probe fails, if the bus stops, or if ctx is done. It returns errAlone
// if the bus neither has nor expects another member.
func await(ctx context.Context, bus Bus, done <-chan struct{}, probe func() error) error {
	pause := backoff.Delay{Min: minProbePause, Max: maxProbePause}
	for {
		if b, ok := bus.(SyncBus); ok {
			if err := b.WaitSync(ctx); err != nil && !chans.IsClosed(done) {
				return err
			}
		}
		if chans.IsClosed(done) {
			return nil
		}
		if b, ok := bus.(SizedBus); (!ok || b.ExpectedPeers() <= 1) && len(bus.Members()) <= 1 {
			return errAlone
		}
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errNoResponse, ctx.Err())
		case <-time.After(pause.Next()):
		}
		if err := probe(); err != nil && !chans.IsClosed(done) {
			return err
		}
	}
}

// freshPatience is how long a peer that has synchronized only with fresh peers waits for a better source.
const freshPatience = 3 * time.Second

// firstSync tracks the first synchronization of a Map or a State. A peer is fresh until that has ended.
// Peers that start together may meet each other before they meet a peer that has the data, so a fresh
// source counts only if there seems to be no other source. It is safe for concurrent use.
type firstSync struct {
	done chan struct{}

	mu      sync.Mutex
	sources map[peer.Name]bool // the fresh peers whose data has been merged
	since   time.Time          // when the first of them was added
}

func newFirstSync() *firstSync {
	return &firstSync{done: make(chan struct{}), sources: map[peer.Name]bool{}}
}

// merged records that all data of a peer has been merged.
func (f *firstSync) merged(from peer.Name, fresh bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case chans.IsClosed(f.done):
	case !fresh:
		close(f.done)
	case len(f.sources) == 0:
		f.since = time.Now()
		fallthrough
	default:
		f.sources[from] = true
	}
}

// fresh reports whether the synchronization is still under way. It ends the synchronization if patience
// has run out, or if members is not nil and all other members have turned out to be fresh.
func (f *firstSync) fresh(self peer.Name, members []Member) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	unheard := members == nil || slices.ContainsFunc(members, func(m Member) bool { return m.Name != self && !f.sources[m.Name] })
	if !chans.IsClosed(f.done) && len(f.sources) > 0 && (!unheard || time.Since(f.since) >= freshPatience) {
		close(f.done)
	}
	return !chans.IsClosed(f.done)
}

// heard reports whether the data of any peer has been merged.
func (f *firstSync) heard() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return chans.IsClosed(f.done) || len(f.sources) > 0
}

// A syncScope says which peers must be known to lack a channel before its first peer counts as synchronized.
type syncScope int

const (
	membersAndTargets syncScope = iota
	membersOnly
)

// A syncWait is one call of WaitSync or WaitSyncReachable.
type syncWait struct {
	first   *firstSync
	channel optional.ChannelSender
	scope   syncScope
}

// missingTargets returns an error that names the targets for which the call has to wait, or nil. Once another
// peer has the channel, a dead target does not count, or replicas could start only if all of them are up.
func (w syncWait) missingTargets() error {
	if w.scope == membersOnly || w.first.heard() {
		return nil
	}
	return w.channel.MissingTargets()
}

// endIfNobodyElse ends the synchronization if all peers that have not been heard lack the channel. It reports
// whether it did, and may block while the bus asks those peers. It does not ask the ignored peers.
func (w syncWait) endIfNobodyElse(ctx context.Context, ignored []peer.Name) bool {
	// The targets come first, so that a target that is just connecting is among the members that are asked.
	if w.missingTargets() != nil {
		return false
	}

	f := w.first
	f.mu.Lock()
	heard := slices.Collect(maps.Keys(f.sources))
	f.mu.Unlock()

	if chans.IsClosed(f.done) || !w.channel.NobodyJoined(ctx, append(heard, ignored...)) {
		return false
	}

	f.merged(0, false)
	return true
}

// run calls probe until the synchronization has ended. The first peer of a mesh has nothing to wait for.
func (w syncWait) run(ctx context.Context, bus Bus, channel string, probe func(context.Context) error) error {
	// A probe that waits for a frozen peer must not outlast the synchronization.
	var watching sync.WaitGroup
	defer watching.Wait()
	probing, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		select {
		case <-w.first.done:
			cancel()
		case <-probing.Done():
		}
	})

	err := await(ctx, bus, w.first.done, func() error { return probe(probing) })
	if err == nil || errors.Is(err, errAlone) {
		return nil
	}

	// A bus that has not connected at all names its targets itself.
	if errors.Is(err, errNoResponse) {
		if missing := w.missingTargets(); missing != nil {
			err = fmt.Errorf("a target that may have the data is unreachable: %w: %w", missing, ctx.Err())
		}
	}
	return fmt.Errorf("gossip: sync %s: %w", channel, err)
}
