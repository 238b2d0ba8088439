package network

import (
	"context"
	"slices"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// keepNewerRoutes returns a record of a gateway, except for the routes of which an earlier record
// has a newer version. It reports whether there are such routes.
func keepNewerRoutes(record, earlier peerRecord) (_ peerRecord, outdated bool) {
	newer := record.RouteLog.lacks(earlier.RouteLog)
	if len(newer) == 0 {
		return record, false
	}

	isNewer := func(o offerRecord) bool {
		_, found := findChange(newer, o.key())
		return found
	}
	record.Routes = slices.DeleteFunc(slices.Clone(record.Routes), isNewer)
	for _, o := range earlier.Routes {
		if isNewer(o) {
			o.Problem = "the gateway has returned with older state"
			record.Routes = append(record.Routes, o)
		}
	}

	record.RouteLog = record.RouteLog.with(newer)
	return record, true
}

// updateGateways sends outdated gateways their newer route logs, until ctx is done.
func (r *roster) updateGateways(ctx context.Context) {
	for {
		select {
		case <-r.outdated:
		case <-ctx.Done():
			return
		}

		for _, p := range r.all() {
			if p.outdated && p.announcing {
				_ = r.cluster.call(ctx, p.name, "routes", p.RouteLog, nil) // the gateway's next record shows the result
				chans.Wake(r.outdated)
			}
		}
		_ = backoff.Sleep(ctx, holdTimeout) // the select notices that ctx is done
	}
}

// handleRoutes takes over the changes that this peer had made before it was restored from a backup.
func (g *gateways) handleRoutes(_ context.Context, _ peer.Name, other routeLog) (struct{}, error) {
	newer := g.beginRecovery(other.valid())
	if len(newer) == 0 {
		return struct{}{}, nil
	}
	defer g.endRecovery(newer)

	for _, c := range newer {
		if g.onLost != nil {
			g.onLost(c.Offer, c.Removed)
		}
	}
	return struct{}{}, nil
}

// beginRecovery returns the changes that this peer's log lacks, unless a recovery is in progress.
// The log stands still until endRecovery, so that the changes keep their times. A third peer may
// have even newer changes.
func (g *gateways) beginRecovery(other routeLog) []routeChange {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.recovering {
		return nil
	}

	newer := g.routeLog.lacks(other)
	g.recovering = len(newer) > 0
	return newer
}

func (g *gateways) endRecovery(recovered []routeChange) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.recovering = false
	g.logChanges(recovered)
	g.publish()
}
