package install

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// answerTime is how long a peer may take to answer before it counts as not up. It covers two lost SYNs.
	answerTime = 5 * time.Second
	// returnTime is how long a former neighbour may take to return. A neighbour behind NAT has to dial this
	// host, and has backed off for a few seconds during the restart.
	returnTime = 30 * time.Second

	trialInterval = 200 * time.Millisecond
)

// The verdicts of a [Trial].
var (
	ErrCutOff  = errors.New("the new settings cut this host off")
	ErrRefused = errors.New("this host cannot join its peers")
)

// A Trial watches a daemon that has just started, to find out whether it works with its peers.
type Trial struct {
	// Report asks the daemon for its report.
	Report func(context.Context) (api.Report, error)
	// Before is the report of the previous daemon. It is zero if no daemon was running, or if the
	// host need not keep its neighbours.
	Before api.Report
}

// Run waits until each peer has answered or has had its time, and returns the last report.
//
// The error wraps [ErrCutOff] if a former neighbour has not returned. It wraps [ErrRefused] if the
// host had no neighbours, has none now, and a peer has refused it. Peers that are down are no error.
func (t Trial) Run(ctx context.Context) (api.Report, error) {
	began := time.Now()
	for {
		r, err := t.Report(ctx)
		elapsed := time.Since(began)

		if err == nil && t.isDecided(r, elapsed) {
			return r, t.verdict(r)
		}
		if err != nil && elapsed >= answerTime {
			return r, err
		}

		if err := backoff.Sleep(ctx, trialInterval); err != nil {
			return r, err
		}
	}
}

// isDecided reports whether further waiting is pointless.
func (t Trial) isDecided(r api.Report, elapsed time.Duration) bool {
	answered := elapsed >= answerTime || !isWaiting(r)
	if len(t.lost(r)) == 0 {
		return answered
	}

	// Traffic is down while the trial lasts, so it ends as soon as a refusal explains the loss.
	explained := slices.ContainsFunc(refusals(r), t.wasConnected)
	return (answered && explained) || elapsed >= returnTime
}

// wasConnected reports whether a target leads to a former neighbour.
func (t Trial) wasConnected(target mesh.TargetStatus) bool {
	for _, old := range t.Before.Router.Targets {
		if old.Address != target.Address {
			continue
		}

		// A target keeps the reason of its last failure while the neighbour's own connection makes it
		// unnecessary. That happens whenever two hosts dial each other at once.
		suspended := old.State == "suspended"
		switch {
		case old.Reason == "":
			return true
		case suspended && !old.Refused:
			return true
		case !suspended && old.Refused:
			return false
		}
	}

	// The target is missing, or its failure may precede a connection that the neighbour has dialled.
	addr, err := netip.ParseAddrPort(target.Address)
	return err == nil && slices.ContainsFunc(t.Before.Router.Connections, func(c mesh.ConnStatus) bool {
		return c.Address.Addr().Unmap() == addr.Addr()
	})
}

func (t Trial) verdict(r api.Report) error {
	var causes []string
	for _, target := range refusals(r) {
		causes = append(causes, target.Address+": "+target.Reason)
	}
	lost := t.lost(r)

	switch {
	case len(lost) > 0 && len(causes) > 0:
		return fmt.Errorf("%w from %s (%s)", ErrCutOff, Abridge(lost), Abridge(causes))
	case len(lost) > 0:
		return fmt.Errorf("%w from %s", ErrCutOff, Abridge(lost))
	case IsRefused(r):
		return fmt.Errorf("%w (%s)", ErrRefused, Abridge(causes))
	}
	return nil
}

// lost returns the former neighbours that frames do not reach.
func (t Trial) lost(r api.Report) (hosts []string) {
	reached := map[peer.Name]bool{}
	for _, p := range paths.Of(r) {
		reached[p.Peer] = carriesFrames(p)
	}

	for _, p := range paths.Of(t.Before) {
		if p.Connected && carriesFrames(p) && !reached[p.Peer] {
			hosts = append(hosts, p.Host())
		}
	}
	return hosts
}

// carriesFrames reports whether the running daemon has a working path. A retained tunnel may be the
// work of the previous daemon.
func carriesFrames(p paths.Path) bool {
	return p.Kind != paths.Pending && p.Kind != paths.Unreachable && p.Kind != paths.Retained
}

// isWaiting reports whether the first attempt to dial a peer, or to open a path to it, has no result yet.
func isWaiting(r api.Report) bool {
	for _, t := range r.Router.Targets {
		if t.Direct && t.Reason == "" && (t.State == "waiting" || t.State == "attempting") {
			return true
		}
	}
	idle := len(r.Router.Targets) == 0 && len(r.Router.Connections) == 0
	if idle && len(r.Targets) > 0 { // the router has not started yet
		return true
	}
	return slices.ContainsFunc(r.Router.Connections, func(c mesh.ConnStatus) bool { return c.State == paths.Pending })
}

// IsRefused reports whether a host has no connection, and a peer has refused it.
func IsRefused(r api.Report) bool { return len(r.Router.Connections) == 0 && len(refusals(r)) > 0 }

// Refusal returns an error that wraps [ErrRefused] and names the causes, or nil unless [IsRefused] is true.
func Refusal(r api.Report) error { return Trial{}.verdict(r) }

func refusals(r api.Report) (list []mesh.TargetStatus) {
	for _, t := range r.Router.Targets {
		if t.Refused {
			list = append(list, t)
		}
	}
	return list
}

// Abridge joins the first items of a list for a message, and counts the rest.
func Abridge(items []string) string {
	const shown = 5
	if len(items) <= shown {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:shown], ", "), len(items)-shown)
}
