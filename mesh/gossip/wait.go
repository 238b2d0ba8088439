package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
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
func await(ctx context.Context, bus Bus, sender Sender, done <-chan struct{}, probe func() error) error {
	pause := backoff.Delay{Min: minProbePause, Max: maxProbePause}
	for {
		if b, ok := bus.(SyncBus); ok {
			if err := b.WaitSync(ctx); err != nil && !chans.IsClosed(done) {
				return cmp.Or(StopError(sender), err)
			}
		}
		if chans.IsClosed(done) {
			return nil
		}
		if err := StopError(sender); err != nil {
			return err
		}
		if b, ok := bus.(SizedBus); (!ok || b.ExpectedPeers() <= 1) && len(bus.Members()) <= 1 {
			return errAlone
		}
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errNoResponse, ctx.Err())
		case <-Stopped(sender):
			continue
		case <-time.After(pause.Next()):
		}
		if err := probe(); err != nil && !chans.IsClosed(done) {
			return err
		}
	}
}

// A syncWait is one call of WaitSync or WaitSyncReachable.
type syncWait struct {
	first   *firstSync
	channel fullChannel
	asked   time.Time // when skipProbe last returned false
}

// stalledPause is the pause between questions to other peers while a target is missing, which may last for days.
const stalledPause = 5 * time.Second

// skipProbe reports whether a probe should send nothing. The returning target sends its data unasked, so a
// stalled peer asks only to find out whether another peer has synchronized meanwhile.
func (w *syncWait) skipProbe() bool {
	if w.first.stalled() && time.Since(w.asked) < stalledPause {
		return true
	}

	w.asked = time.Now()
	return false
}

// endIfNobodyElse ends the synchronization if all peers that have not been heard lack the channel. It reports
// whether it did, and may block while the bus asks those peers. It does not ask the ignored peers.
func (w *syncWait) endIfNobodyElse(ctx context.Context, ignored []peer.Name) bool {
	// The targets come first, so that a target that is just connecting is among the members that are asked.
	if w.first.missingTargets(w.channel) != nil {
		return false
	}

	if !w.first.fresh() || !w.channel.NobodyJoined(ctx, append(w.first.freshSources(), ignored...)) {
		return false
	}

	w.first.merged(0, false)
	return true
}

// run calls probe until the synchronization has ended. The first peer of a mesh has nothing to wait for.
func (w *syncWait) run(ctx context.Context, bus Bus, channel string, probe func(context.Context) error) error {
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

	err := w.awaitPeers(ctx, bus, func() error { return probe(probing) })
	if err == nil || errors.Is(err, errAlone) {
		return nil
	}

	// A bus that has not connected at all names its targets itself.
	if errors.Is(err, errNoResponse) {
		if missing := w.first.missingTargets(w.channel); missing != nil {
			err = fmt.Errorf("a target that may have the data is unreachable: %w: %w", missing, ctx.Err())
		}
	}
	return fmt.Errorf("gossip: sync %s: %w", channel, err)
}

// awaitPeers is like await, but does not return errAlone while the bus is looking for the members of its
// previous run. The bus does not count them as expected peers, because they may never return.
func (w *syncWait) awaitPeers(ctx context.Context, bus Bus, probe func() error) error {
	pause := backoff.Delay{Min: minProbePause, Max: maxProbePause}
	for {
		// The order matters: a member that connects between these two calls is found by await.
		missing := w.first.fresh() && w.first.missingTargets(w.channel) != nil
		err := await(ctx, bus, w.channel.QueuedSender, w.first.done, probe)
		if !missing || !errors.Is(err, errAlone) {
			return err
		}

		if backoff.Sleep(ctx, pause.Next()) != nil {
			return fmt.Errorf("%w: %w", errNoResponse, ctx.Err())
		}
	}
}
