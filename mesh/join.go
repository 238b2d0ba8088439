package mesh

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// joinPatience is how long JoinPeers waits for further addresses after it has found a peer. It allows
// for one lost SYN, which the kernel repeats after a second.
const joinPatience = 1500 * time.Millisecond

var errSlowTarget = fmt.Errorf("no response yet: %w", context.DeadlineExceeded)

// A JoinResult is the outcome of [Router.JoinPeers] for one target.
type JoinResult struct {
	Target string      // as it was given
	Peers  []peer.Name // the peers that were found at the target's addresses, which may include this peer
	Err    error       // why the target leads to no other peer; test it for [ErrPassword] and so on
}

// JoinPeers adds targets as [Router.Connect] does, and blocks until each of their addresses has led to a
// peer or has failed once. [Router.Peers] then lists the peers that were found, and all peers that they
// know. JoinPeers may be called before [Router.Run].
//
// A host that does not respond takes ten seconds to fail. Once JoinPeers has found another peer, it waits
// only 1.5 seconds for each further peer. A target without a response then has [context.DeadlineExceeded].
//
// There is one result for each target, in the same order. The error is nil if any target has led to another
// peer, even if ctx is done before all targets have a result. It is also nil if all targets lead to this
// peer itself, as a name does that lists only the first replica. Otherwise it wraps the errors of the results.
//
// The router keeps dialling the targets that have failed, so a program may log the error and go on. Call
// [Router.Forget] to stop that.
func (r *Router) JoinPeers(ctx context.Context, targets ...string) ([]JoinResult, error) {
	_ = r.Connect(false, targets...) // the results report invalid targets and a stopped router

	var patience <-chan time.Time
	found, impatient := 0, false
	for {
		changed := r.changed.Next()
		ended := cmp.Or(ctx.Err(), r.gaveUp())
		var results []JoinResult
		var done bool
		<-r.loop.Do(func() { results, done = r.joinResults(targets, ended, impatient) })
		if done || ended != nil {
			return results, r.joinError(results)
		}

		if n := countPeers(results); n > found && slices.ContainsFunc(results, r.foundOthers) {
			found = n
			patience = time.After(joinPatience)
		}

		select {
		case <-patience:
			impatient = true
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func countPeers(results []JoinResult) (n int) {
	for _, result := range results {
		n += len(result.Peers)
	}
	return n
}

// joinResults returns the current results of the targets, and whether they are final. A target that has no
// result yet gets the error ended. If impatient is set, one target that has led to another peer makes the
// results final. It must be called on the loop.
func (r *Router) joinResults(targets []string, ended error, impatient bool) (results []JoinResult, done bool) {
	done = true
	for _, target := range targets {
		result := JoinResult{Target: target, Err: CheckTarget(target)}
		if r.hasStopped() {
			result.Err = cmp.Or(result.Err, r.gaveUp())
		}
		if result.Err == nil {
			outcome := r.planner.Outcome(target)
			result.Peers, result.Err = outcome.Peers, outcome.Err
			if outcome.Pending && !r.foundOthers(result) {
				result.Err = cmp.Or(result.Err, ended, errSlowTarget)
			}
			done = done && !outcome.Pending
		}
		results = append(results, result)
	}
	if slices.ContainsFunc(results, r.foundOthers) {
		done = (done || impatient) && r.routing.members.complete()
	}
	return results, done
}

func (r *Router) foundOthers(result JoinResult) bool {
	return slices.ContainsFunc(result.Peers, func(name peer.Name) bool { return name != r.cfg.Name })
}

// joinError returns the errors of the results, unless a target has led to another peer.
func (r *Router) joinError(results []JoinResult) error {
	var errs []error
	for _, result := range results {
		if r.foundOthers(result) {
			return nil
		}
		if result.Err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", result.Target, result.Err))
		}
	}
	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("mesh: join: %w", reason.Join(errs))
}
