package compose

import (
	"context"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// forgetPause paces forgetRemoved, which reads the presence of all peers.
const forgetPause = 5 * time.Second

// forgetRemoved keeps the router from dialling the hosts that an operator has removed from the cluster. It
// returns when ctx is done.
func (e *Engines) forgetRemoved(ctx context.Context) error {
	tracker := e.Router.Presence()

	var before map[peer.Name]presence.Presence
	for {
		changed := tracker.Changed()
		current := tracker.All()

		var removed []peer.Name
		for name, p := range current {
			last, known := before[name]
			if p.State == presence.Gone && known && e.isTooEarlyForReclaim(last) {
				removed = append(removed, name)
			}
		}
		e.Router.ForgetPeers(removed...)
		before = current

		_ = backoff.Sleep(ctx, forgetPause) // the select notices the end of ctx
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// isTooEarlyForReclaim reports whether only an operator can have taken the ranges of a peer with this presence. An
// automatic reclaim is no evidence that the peer is gone: it may be running behind a partition.
func (e *Engines) isTooEarlyForReclaim(p presence.Presence) bool {
	switch {
	case p.State == presence.Gone: // it has been judged already
		return false
	case e.reclaimAfter < 0, p.State.Answers():
		return true
	}

	// The peer that reclaims may have noticed the absence somewhat earlier.
	return time.Since(p.Since) < e.reclaimAfter-e.reclaimAfter/8
}
