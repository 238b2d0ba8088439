package rules

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// expiryStep is the precision of the expiry times that a running node saves. Every lookup extends an answer,
	// and should not cause a write.
	expiryStep = 30 * time.Second
	// savePause is the minimum time between two writes of a saver. Each record lengthens the pause, which limits
	// the writes to about 50 KB per second for the workloads with allow-to, and to 5 KB for all other workloads.
	savePause         = time.Second
	restrictedPause   = 2 * time.Millisecond
	unrestrictedPause = 20 * time.Millisecond
	// maxUnrestricted limits the saved records of all workloads without allow-to. Each gets an equal share.
	maxUnrestricted = 32 * answers.Max
	// aliasesSuffix follows a port's name in the key under which releases up to 0.9 stored its aliases.
	aliasesSuffix = "/aliases"
)

// storedAnswers are the records of workloads, by port and by address. Aliases have the zero address.
type storedAnswers map[string]map[netip.Addr][]storedRecord

type storedRecord struct {
	answers.Record
	Order int `json:"order,omitempty"` // the place in answers.Table.All
}

// A saver writes the histories of either the restricted or the unrestricted workloads to the store. Workloads cache
// answers, and after a restart they would otherwise be unable to connect until they ask again.
type saver struct {
	key        string
	restricted bool
	pause      time.Duration // for each record
	unsaved    chan struct{}
	hasSaved   bool // the store has records
}

func newSavers() [2]saver {
	return [2]saver{
		{key: store.KeyAnswers, restricted: true, pause: restrictedPause, unsaved: make(chan struct{}, 1)},
		{key: store.KeyOpenAnswers, pause: unrestrictedPause, unsaved: make(chan struct{}, 1)},
	}
}

func (m *Manager) saverOf(restricted bool) *saver {
	if restricted {
		return &m.savers[0]
	}
	return &m.savers[1]
}

func (s *saver) wake() { chans.Wake(s.unsaved) }

// roundUp returns the expiry time that a running node saves. After a crash, an answer may then last longer, but
// never shorter than the workload was told.
func roundUp(expires time.Time) time.Time { return expires.Truncate(expiryStep).Add(expiryStep) }

// loadAnswers restores the histories of the running and the kept workloads. Call it before they get their lists.
func (m *Manager) loadAnswers() {
	withoutDevice := map[string]bool{}
	for _, port := range m.cfg.Kept {
		m.histories.of(port)
		withoutDevice[port] = true
	}
	for _, att := range m.cfg.Running {
		m.histories.of(att.Port).restricted = att.AllowTo != nil
		delete(withoutDevice, att.Port)
	}

	m.loadParked()
	for _, s := range []*saver{m.saverOf(false), m.saverOf(true)} {
		var saved storedAnswers
		s.hasSaved = m.cfg.Store.Get(s.key, &saved) && len(saved) > 0
		for port, h := range m.histories.byPort {
			// The records of an unrestricted workload may have protected addresses, which are not all known yet.
			if h.restricted && !s.restricted {
				continue
			}
			records := saved.recordsOf(port)
			if len(records) == 0 {
				continue
			}
			for _, r := range records {
				h.table.Add(r.Record, time.Now())
			}

			// The device may have gone while no node was running, as in a reboot.
			h.parked = withoutDevice[port]
			if h.parked {
				h.unsaved = true
				s.wake()
			}
		}
	}
}

// recordsOf returns the records of a port in the order in which they were given.
func (s storedAnswers) recordsOf(port string) (records []storedRecord) {
	for _, key := range []string{port, port + aliasesSuffix} {
		for addr, list := range s[key] {
			for _, r := range list {
				r.Addr = addr
				records = append(records, r)
			}
		}
	}
	slices.SortFunc(records, func(a, b storedRecord) int { return cmp.Or(a.Order-b.Order, a.Expires.Compare(b.Expires)) })
	return records
}

func (s storedAnswers) add(port string, r storedRecord) {
	if s[port] == nil {
		s[port] = map[netip.Addr][]storedRecord{}
	}
	s[port][r.Addr] = append(s[port][r.Addr], r)
}

// keepAnswers saves the answers soon after they have changed, until ctx is canceled.
func (m *Manager) keepAnswers(ctx context.Context, s *saver) {
	for {
		select {
		case <-s.unsaved:
		case <-ctx.Done():
			return
		}
		m.pruneHistories()
		count := m.saveRunning(s)
		_ = backoff.Sleep(ctx, savePause+time.Duration(count)*s.pause) // the select notices that ctx is canceled
	}
}

// saveRunning calls saveAnswers while the node runs.
func (m *Manager) saveRunning(s *saver) (count int) {
	if s.restricted { // a history that has just become restricted still has protected addresses until mu is unlocked
		m.mu.Lock()
		defer m.mu.Unlock()
	}
	return m.saveAnswers(s, roundUp)
}

// pruneHistories drops the histories that a late query has created for a port that was already forgotten.
func (m *Manager) pruneHistories() {
	for port := range m.histories.all() {
		if !m.cfg.HasPort(port) {
			m.Forget(port)
		}
	}
}

// saveAnswers passes the records of a saver to the store, which writes them later, and returns their number. It
// stores each expiry time as round returns it. Calls for the same saver must not overlap.
func (m *Manager) saveAnswers(s *saver, round func(time.Time) time.Time) (count int) {
	histories, all := m.histories.all(), storedAnswers{}
	for port, h := range histories {
		if h.isParked() {
			m.saveParked(port, h) // before the saver's records lose the history
			delete(histories, port)
		}
	}

	share := answers.MaxWithAliases
	if !s.restricted {
		share = max(1, maxUnrestricted/max(1, len(histories)))
	}
	for port, h := range histories {
		for i, r := range h.latest(s.restricted, share) {
			r.Expires = round(r.Expires)
			all.add(port, storedRecord{r, i})
			count++
		}
	}
	if count > 0 || s.hasSaved {
		m.cfg.Store.SetLater(s.key, all)
	}
	s.hasSaved = count > 0
	return count
}

// latest returns the n records that were given last, or nil unless h.restricted has the given value.
func (h *history) latest(restricted bool, n int) []answers.Record {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.restricted != restricted {
		return nil
	}
	records := slices.Collect(h.table.All())
	return records[max(0, len(records)-n):]
}

// Close stops the timers, and saves the answers for the next run. Call it after Run has returned, and before the
// store is closed.
func (m *Manager) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stopped = true
	for _, w := range m.byPort {
		w.expiry.stop()
	}
	for i := range m.savers {
		m.saveAnswers(&m.savers[i], func(exact time.Time) time.Time { return exact })
	}
	return nil
}
