package routing

import (
	"context"
	"slices"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/network"
)

// Recover repeats a change of a route that the host has lost, because it was restored from a
// backup. It implements network.Config.OnLostOffer.
func (m *Manager) Recover(o network.Offer, removed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	records := m.without(o)
	if !removed {
		records = append(records, record{Offer: o, Unjoined: true})
	}
	if err := m.replace(records); err != nil {
		m.cfg.Log.Warn("routes not updated", "err", err)
	}

	m.cfg.Log.Info("change of route recovered from a peer", "route", o.Prefix, "removed", removed)
	chans.Wake(m.recovered)
}

// joinRecovered gives the host its addresses for the recovered routes, until ctx is canceled. That
// can take long, because the allocator of a restored host waits for its peers.
func (m *Manager) joinRecovered(ctx context.Context) {
	for ctx.Err() == nil {
		if !m.joinAll(ctx) {
			_ = backoff.Sleep(ctx, checkInterval) // the loop notices that ctx is done
			continue
		}

		select {
		case <-m.recovered:
		case <-ctx.Done():
		}
	}
}

// joinAll makes one attempt for each recovered route, and reports whether all have succeeded.
func (m *Manager) joinAll(ctx context.Context) (done bool) {
	m.mu.Lock()
	records := m.records
	m.mu.Unlock()

	done = true
	for _, r := range records {
		if !r.Unjoined {
			continue
		}
		if m.join(ctx, r.Offer) != nil { // the route's status shows that the address is missing
			done = false
			continue
		}
		m.noteJoined(r.Offer)
	}
	return done
}

func (m *Manager) noteJoined(o network.Offer) {
	m.mu.Lock()
	defer m.mu.Unlock()

	records := slices.Clone(m.records)
	for i, r := range records {
		if sameRoute(r.Offer, o) {
			records[i].Unjoined = false
		}
	}
	m.setRecords(records)
	chans.Wake(m.cfg.Changed)
}
