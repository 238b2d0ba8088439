package compose

import (
	"context"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
	"github.com/overweave/overweave/mesh/vswitch"
)

// buildPresence connects the tracker to its evidence: the switch's tables of paths and the mesh's members. The
// tracker reads them only when all engines have been built.
func (e *Engines) buildPresence(c Config) error {
	evidence := func(name peer.Name) presence.Evidence {
		paths := presence.PathsOf(e.Switch)(name)
		member, isMember := e.Router.Member(name)
		return presence.Evidence{Paths: paths, Member: isMember, Leaf: member.Leaf}
	}

	e.Presence = presence.NewTracker(presence.Config{Self: c.Self, Members: e.memberNames, Evidence: evidence})
	return nil
}

func (e *Engines) memberNames() []peer.Name {
	members := e.Router.Members()
	names := make([]peer.Name, len(members))
	for i, m := range members {
		names[i] = m.Name
	}
	return names
}

// forgetPause paces forgetRemoved, which reads the presence of all peers.
const forgetPause = 5 * time.Second

// forgetRemoved keeps the router from dialling the hosts that an operator has removed from the cluster. It
// returns when ctx is done.
func (e *Engines) forgetRemoved(ctx context.Context) error {
	var before map[peer.Name]presence.Presence
	for {
		changed := e.Presence.Changed()
		current := e.Presence.All()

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

// trackPresence runs the tracker until ctx is done. Watching the switch is enough, because the mesh gives
// it new routes whenever a member comes or goes.
func (e *Engines) trackPresence(ctx context.Context) error {
	e.Switch.Forwarder().Hooks().Retained.OnChange(e.Presence.Notify)
	stop := e.Switch.Forwarder().Watch(func(c vswitch.Change) {
		if c == (vswitch.Change{}) { // any other change concerns only one MAC address
			e.Presence.Notify()
		}
	})
	defer stop()

	return e.Presence.Run(ctx)
}
