package mesh

import (
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// connTable adds and removes neighbours, and keeps at most one connection to each peer. It belongs to
// the loop.
type connTable struct {
	*core
	routing *routing
}

// add accepts or refuses a connection whose handshake has finished (step 9 in section 2.1 of
// docs/protocol/weavenet-mesh.md).
func (t *connTable) add(n *neighbour, now time.Time) error {
	if n.Context().Err() != nil || t.routing.restarts.announced() {
		return reason.ErrStopped
	}
	if err := t.planner.Answered(n.dialInfo()); err != nil {
		return err
	}
	name := n.name()
	known, replaces := t.topo.Entry(name), t.connected(name)
	if err := t.resolveDuplicate(n); err != nil {
		return err
	}
	restarted := known != nil && known.UID != n.Session.Remote.UID
	fresh := restarted || n.cutOff || !t.topo.Graph().Reaches(name) // dead connections stay in the graph for a minute
	if !replaces {
		if err := t.checkLimit(n, fresh); err != nil {
			return err
		}
	}
	if known == nil {
		if err := t.addEntry(&n.Session.Remote); err != nil {
			return err
		}
	}
	if !t.cfg.NoDeltas {
		t.topo.Introduce(name, n.Session.Remote.UID, n.Session.Remote.Details)
	}
	if t.cfg.Leaf && n.cutOff && !n.Outbound {
		t.routing.testRelays(now)
	}
	t.topo.Hold(name)
	t.neighbours[name] = n
	n.established = t.sw() == nil
	t.routing.neighbourAdded(now, fresh || replaces)
	t.planner.Connected(n.dialInfo())
	t.routing.restarts.greet(n)
	if n.bundle != nil {
		n.bundle.Confirm() // on the loop, so that the survivor of two connections is confirmed last
	}
	// A reachable neighbour spreads its own entry, in patches. Weave Net does that only at random.
	if fresh || (!n.Delta && t.topo.Size() < topology.LargeMesh) {
		t.tree.Announce(now, name)
	}
	t.tree.Add(n.tree, fresh)
	// Two parts of a site meet after its uplink has failed. Each still has old entries of the other part, which
	// list dead connections. Unless they are replaced together, the lost peers seem to be reachable again.
	// No path leads through a leaf, so it can spare its line.
	if n.cutOff && t.planner.CutOff() && !t.cfg.Leaf {
		t.tree.Send(n.tree, t.routing.members.published.liveNames())
	}
	if n.Delta {
		t.detector.Add(name, n, n.timeout, n.leaf)
	}
	// Even a peer that was reachable may have missed data that was sent over a connection that just
	// ended. A large mesh leaves that case to anti-entropy.
	if fresh || replaces || t.topo.Size() < topology.LargeMesh {
		t.routing.greeting = append(t.routing.greeting, n)
	}
	return nil
}

// addEntry adds a new peer to the topology with the details from its handshake.
func (t *connTable) addEntry(f *wire.Features) error {
	if t.topo.Size() >= topology.MaxPeers {
		return reason.ErrTooMany
	}
	e := &topology.Entry{
		Name: f.Name, UID: f.UID, Nickname: f.Nickname, ShortID: f.ShortID, HasShortID: f.HasShortID, Port: f.Port,
	}
	if !t.cfg.NoDeltas {
		e.Details = f.Details
	}
	e.Normalize()
	t.topo.Put(e)
	return nil
}

// checkLimit refuses a connection only if there are far too many, because the shedder will close a
// less useful one. A Weave Net peer would immediately redial a connection that was shed, so it may
// exceed the limit only if it is fresh, which means that it has no other way into the mesh. A leaf
// treats all peers like that, and so turns away the Weave Net peers that dial it.
func (t *connTable) checkLimit(n *neighbour, fresh bool) error {
	exempt, count := fresh || n.Delta, len(t.neighbours)
	if t.cfg.Leaf {
		exempt = fresh || (n.Outbound && n.target.Direct) // the leaf returns to a configured target
	}
	if t.cfg.Leaf && !n.leaf { // the new neighbour takes the place of another leaf
		count = t.planner.Relays()
	}

	limit := t.cfg.ConnLimit
	ceiling := limit
	if exempt {
		ceiling = max(2*limit, limit+64)
	}
	if limit > 0 && count >= ceiling {
		return fmt.Errorf("%w: %d connections", ErrLimit, len(t.neighbours))
	}
	return nil
}

// resolveDuplicate chooses between a new connection and an existing connection to the same peer. It
// returns an error if the new connection loses. Both ends keep the connection with the lower UID. If
// the UIDs are equal, they close both and dial again.
func (t *connTable) resolveDuplicate(n *neighbour) error {
	old := t.neighbours[n.name()]
	switch {
	case old == nil:
	case old.Session.Remote.UID != n.Session.Remote.UID:
		if old.Session.Remote.UID != n.predecessor && old.Session.Remote.UID != 0 {
			return reason.ErrDuplicate // old arrived after the name check, which the retry will repeat
		}
		t.drop(old, reason.ErrRestarted)
	case n.supersedes(old):
		t.drop(old, reason.ErrReplaced)
	case old.Unanswered(): // for example, the peer's address changed and it abandoned the old connection
		t.drop(old, reason.ErrSilence)
	case n.Session.ConnUID < old.Session.ConnUID:
		t.drop(old, reason.ErrDuplicate)
	case n.Session.ConnUID == old.Session.ConnUID:
		t.drop(old, reason.ErrDuplicate)
		return reason.ErrDuplicate
	default:
		return reason.ErrDuplicate
	}
	return nil
}

// drop closes a neighbour's connection and removes the neighbour.
func (t *connTable) drop(n *neighbour, cause error) {
	n.Fail(cause)
	t.remove(n, cause)
}

// retire closes a connection that a sparse mesh does not need. Both ends first take the connection out
// of the routes. It still delivers the messages and frames that are sent until other peers know that.
func (t *connTable) retire(n *neighbour) {
	if t.neighbours[n.name()] != n {
		return
	}
	t.remove(n, reason.ErrSurplus)
	wait := 2 * drainTime // the end that dialled closes first, because its planner needs the reason
	if n.Outbound {
		wait = drainTime
		_ = n.Out.Send(wire.GoodbyeMessage(wire.GoodbyeSurplus))
	}
	t.workers.Go(func() {
		if loop.Sleep(n.Context(), wait) {
			n.Fail(reason.ErrSurplus)
		}
	})
}

// remove removes a neighbour, unless it has been removed or replaced already.
func (t *connTable) remove(n *neighbour, cause error) {
	name := n.name()
	if t.neighbours[name] != n {
		return
	}
	t.freezeAddressBook()
	delete(t.neighbours, name)
	t.planner.Disconnected(name, n.fastFailover && n.failure != nil && !reason.ClosedByRemote(cause))
	t.topo.Release(name)
	t.tree.Remove(n.tree)
	t.detector.Remove(name)
	t.routing.restarts.connectionEnded(n, cause, time.Now())
	t.routing.neighboursChanged()
	t.routing.collecting.Schedule(time.Now())
	t.cfg.Log.Info("connection ended", "peer", name, "addr", n.Remote, "reason", cause)
}
