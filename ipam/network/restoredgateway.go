package network

import (
	"context"
	"slices"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// maxFormerGateways bounds state.Former on a host that gets a new peer name at each start.
const maxFormerGateways = 8

// A formerGateway holds the routes that this state had under another peer name. A backup first starts
// as a new peer on other hardware. The changes of that peer must not count as changes of the original
// gateway, because they would be newer than the changes that the backup lacks.
type formerGateway struct {
	Name     peer.Name     `json:"name"`
	Offers   []offerRecord `json:"offers,omitempty"`
	RouteLog routeLog      `json:"routeLog,omitzero"`
}

// rename sets the route log aside if it belongs to another peer name, and brings back the log of self.
// It reports whether s has changed.
func (s *state) rename(self peer.Name) (changed bool) {
	if s.Self == self {
		return false
	}
	if s.Self != 0 {
		s.Former = append(s.Former, formerGateway{s.Self, s.Offers, s.RouteLog})
		s.RouteLog = routeLog{}
	}
	s.Self = self

	if i := slices.IndexFunc(s.Former, func(g formerGateway) bool { return g.Name == self }); i >= 0 {
		s.Offers = validOffers(s.Former[i].Offers)
		s.RouteLog = s.Former[i].RouteLog.valid()
		s.Former = slices.Delete(s.Former, i, i+1)
	}

	s.Former = latest(s.Former, maxFormerGateways)
	return true
}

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
