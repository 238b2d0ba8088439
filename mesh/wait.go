package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/reason"
)

var (
	errNoTargets  = errors.New("there are no targets, and no peer has connected")
	errNoAnswer   = errors.New("no target has answered yet")
	errNoneListen = errors.New("there are no targets, and Config.Listen is not set")
)

// WaitPeers blocks until at least n other peers are reachable, directly or via other peers. It may
// be called before [Router.Run]. The list of peers may still be incomplete when it returns; to wait for
// the whole list, use [Router.WaitSync].
//
// It returns an error early if waiting is pointless: the router has stopped, this peer is a
// duplicate (see [DuplicateError]), or no peer is connected and every target has failed with [ErrPassword],
// [ErrNoPAKE] or [ErrNameTaken]. After [ErrNotAdmitted] it keeps waiting, because that decision may change.
// If ctx is done first, the error wraps the context's error and
// explains why each target has failed.
func (r *Router) WaitPeers(ctx context.Context, n int) error {
	for {
		changed := r.changed.Next()
		have := r.view.Load().graph.Reachable()
		if have >= n {
			return nil
		}
		if why := r.cannotGrow(have); why != nil {
			return waitError(have, n, why)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return waitError(have, n, r.whyNotMore(have, ctx.Err()))
		}
	}
}

// WaitSync blocks until this peer has joined the mesh and [Router.Peers] lists all of its peers. It
// implements [gossip.SyncBus], and may be called before [Router.Run]. The first peer of a mesh, which has
// no targets, waits only for Run. If [Config.Store] lists members of the previous run, it also looks
// for them for two seconds. Later calls return immediately, unless the router has stopped.
//
// WaitSync fails for the same reasons as [Router.WaitPeers]. To wait for replicated state as well, call
// [gossip.Map.WaitSync] or [gossip.State.WaitSync] instead.
func (r *Router) WaitSync(ctx context.Context) error {
	for {
		changed := r.changed.Next()
		var synced bool
		<-r.loop.Do(func() { synced = r.routing.members.checkSynced() })
		if synced && !r.hasStopped() {
			return nil
		}
		have := r.view.Load().graph.Reachable()
		if why := r.cannotGrow(have); why != nil {
			return fmt.Errorf("mesh: wait for members: %w", why)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("mesh: wait for members: %w", r.whyNotMore(have, ctx.Err()))
		}
	}
}

// WaitDuplicate blocks until this peer turns out to be a copy of another running peer, and then
// returns a [*DuplicateError]. Otherwise it returns the error of ctx when ctx is done, or [ErrClosed]
// when the router stops. It may be called before [Router.Run].
//
// A duplicate closes its connections and never reconnects, although Run keeps running. The program
// should exit with the error, or start a new router under a new name. In the second case it must also
// discard state that belongs to the old name, such as allocated addresses.
func (r *Router) WaitDuplicate(ctx context.Context) error {
	for {
		changed := r.changed.Next()
		if err := r.names.duplicate.Load(); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-r.stopped:
			return cmp.Or(ctx.Err(), ErrClosed) // ctx is often the context of Run
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// WatchMembers yields the result of [Router.Members] immediately and after every change, until ctx
// is done or the router stops. A caller that falls behind skips to the latest list. It may be
// called before [Router.Run].
//
// Most programs want [Router.WatchPeers] instead, which yields one event for each change and reports a
// frozen peer within seconds. WatchMembers yields whole lists, and keeps a frozen peer for a minute.
func (r *Router) WatchMembers(ctx context.Context) iter.Seq[[]gossip.Member] {
	return func(yield func([]gossip.Member) bool) {
		var last []gossip.Member
		for {
			changed := r.changed.Next()
			if now := r.Members(); !slices.Equal(now, last) {
				last = slices.Clone(now)
				if !yield(now) {
					return
				}
			}
			select {
			case <-changed:
			case <-r.stopped:
				return
			case <-ctx.Done():
				return
			}
		}
	}
}

func waitError(have, want int, why error) error {
	return fmt.Errorf("mesh: %d of %d peers reachable: %w", have, want, why)
}

// cannotGrow returns the reason why no further peers will become reachable, or nil if they still
// may.
func (r *Router) cannotGrow(have int) error {
	if err := r.gaveUp(); err != nil {
		return err
	}
	if have > 0 {
		return nil
	}

	// With a lower minimum, ErrNoPAKE comes from a public address or a backup uplink, and the usual path may return.
	admitsLegacy := r.keys.policy.Load().Min < auth.PAKE
	errs, all := r.targetErrors(func(err error) bool {
		return reason.Misconfigured(err) && !(admitsLegacy && errors.Is(err, ErrNoPAKE))
	})
	if !all {
		return nil
	}
	var undecided bool
	<-r.loop.Do(func() { undecided = r.planner.HasUndecidedName() })
	if undecided {
		return nil
	}
	return reason.Join(errs)
}

// gaveUp returns the reason why the router has stopped connecting to peers, or nil if it has not.
func (r *Router) gaveUp() error {
	if r.hasStopped() {
		return cmp.Or(r.result(), ErrClosed)
	}
	if err := r.names.duplicate.Load(); err != nil {
		return err
	}
	return nil
}

// whyNotMore adds the reason for the missing peers, if it is known, to a context's error.
func (r *Router) whyNotMore(have int, ended error) error {
	if have == 0 {
		return fmt.Errorf("%w: %w", r.whyNoPeers(), ended)
	}
	if errs, _ := r.targetErrors(func(err error) bool { return err != nil }); len(errs) > 0 {
		return fmt.Errorf("%w: %w", reason.Join(errs), ended)
	}
	return ended
}

// whyNoPeers returns the errors of the targets, or else of the last connection.
func (r *Router) whyNoPeers() error {
	if !r.running.Load() {
		return lifecycle.ErrNotRun
	}
	if errs, _ := r.targetErrors(func(err error) bool { return err != nil }); len(errs) > 0 {
		return reason.Join(errs)
	}
	var last error
	<-r.loop.Do(func() {
		if ended := r.connector.history.ended; len(ended) > 0 {
			st := ended[len(ended)-1]
			last = fmt.Errorf("%s: %w", st.Address, st.Err)
		}
	})
	pending := r.targetAddresses()
	switch {
	case last != nil:
		return last
	case len(pending) > 0:
		return fmt.Errorf("%w (%s)", errNoAnswer, strings.Join(pending, ", "))
	case r.cfg.Listen.IsValid():
		return errNoTargets
	}
	return errNoneListen
}

// targetAddresses returns the addresses of the configured targets, except those that lead to this peer.
func (r *Router) targetAddresses() (list []string) {
	<-r.loop.Do(func() {
		for _, st := range r.planner.Status() {
			if st.Direct && !errors.Is(st.Err, reason.ErrSelf) {
				list = append(list, st.Address)
			}
		}
	})
	return list
}

// targetErrors returns the errors of the configured targets that match want. all reports whether
// there is at least one such target and no other. Targets that lead to this peer are ignored.
func (r *Router) targetErrors(want func(error) bool) (errs []error, all bool) {
	all = true
	<-r.loop.Do(func() {
		for _, st := range r.planner.Status() {
			switch {
			case !st.Direct || errors.Is(st.Err, reason.ErrSelf):
			case want(st.Err):
				errs = append(errs, fmt.Errorf("%s: %w", st.Address, st.Err))
			default:
				all = false
			}
		}
	})
	return errs, all && len(errs) > 0
}

// Errors that explain why a connection failed or ended. Test for them with [errors.Is] on the Err
// fields in [Status] and on the result of [Router.WaitPeers].
var (
	// ErrPassword means that the two ends have different passwords, or that only one end has a password.
	ErrPassword = reason.ErrPassword
	// ErrNameTaken means that two running peers have the same name. The error text includes both
	// addresses.
	ErrNameTaken = reason.ErrNameTaken
	// ErrIncompatible means that the other end speaks a different protocol or an unsupported version.
	ErrIncompatible = reason.ErrIncompatible
	// ErrOutdated means that this peer has refused the other end, whose release of Overweave is too old. It wraps
	// ErrIncompatible. Weave Net is never refused for its age.
	ErrOutdated = reason.ErrOutdated
	// ErrNoPAKE means that this peer has refused the other end, which offers only Weave Net's handshake; see
	// [Config.MinSecurity]. It wraps ErrIncompatible.
	ErrNoPAKE = reason.ErrNoPAKE
	// ErrLimit means that the connection was closed because either end reached its connection limit.
	ErrLimit = reason.ErrLimit
	// ErrRevoked means that this peer has refused the other end; see [Router.SetRevoked].
	ErrRevoked = reason.ErrRevoked
	// ErrNotAdmitted means that [Config.Admit] has refused the connection, at either end. Only the
	// refusing peer's error also wraps the reason.
	ErrNotAdmitted = reason.ErrNotAdmitted
	// ErrOtherCluster means that the two ends have different values of [Config.Cluster].
	ErrOtherCluster = reason.ErrOtherCluster
)

var (
	// ErrClosed is returned by calls on a router that has stopped.
	ErrClosed = errors.New("router is not running")
	// ErrReceiver is returned by [Router.Run] if a receiver is still blocked in a call at shutdown.
	ErrReceiver = errors.New("receiver did not return")
)

// A DuplicateError reports that this peer has left the mesh because another running peer had its name
// first. It wraps [ErrNameTaken]. See [Router.WaitDuplicate].
type DuplicateError struct {
	Conflict NameConflict // Conflict.Duplicate is this peer
}

// Error names both peers with their nicknames and addresses.
func (e *DuplicateError) Error() string {
	c := e.Conflict
	return fmt.Sprintf("%v: %s is already used by %s, so %s needs a different name",
		ErrNameTaken, c.Name, c.Original.describe(), c.Duplicate.describe())
}

// Unwrap returns an error that wraps [ErrNameTaken].
func (e *DuplicateError) Unwrap() error { return reason.ErrOurName }
