package rules

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/format/phrase"
	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	// namesPoll is how often awaitNames looks whether the DNS table is ready.
	namesPoll = 20 * time.Millisecond
	// departureDelay collects the addresses that have lost a name for one review. It also lets a name return that
	// was missing only for a moment.
	departureDelay = time.Second
	// Each review reads the whole conntrack table. The pause after a review limits that to 5 % of a CPU.
	reviewPauseFactor = 19
)

// Run keeps the kernel's rules in line with the names until ctx is canceled. If denied is not nil, Run passes the
// denied packets and names to it, one at a time.
func (m *Manager) Run(ctx context.Context, denied func(allow.Denial)) error {
	if m.awaitNames(ctx) != nil {
		return nil
	}
	m.mu.Lock()
	_ = m.flush() // the host retries, and reports the error
	m.mu.Unlock()
	var report func(acl.Denial)
	m.denied = serialized(denied)
	if denied != nil {
		report = m.report
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.readLog(ctx, report) })
	wg.Go(func() { m.reportNames(ctx) })
	for i := range m.savers {
		wg.Go(func() { m.keepAnswers(ctx, &m.savers[i]) })
	}
	wg.Go(func() { m.guardAnswers(ctx) })
	departures := make(chan struct{}, 1)
	wg.Go(func() { m.reviewDepartures(ctx, departures) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.wake:
		}
		m.mu.Lock()
		m.follow()
		if len(m.departed) > 0 || m.internet.changed {
			chans.Wake(departures)
		}
		m.mu.Unlock()
	}
}

// readLog reports and refuses the denied packets until ctx is canceled, or remembers why it cannot.
func (m *Manager) readLog(ctx context.Context, report func(acl.Denial)) {
	err := m.kernel.ReadLog(ctx, report)
	if err == nil {
		return
	}
	m.cfg.Log.Info("denied connections are neither reported nor refused", "err", err)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logFailure = err
}

// ReadRemembered reads the names that the DNS table remembers from the previous run. If such a name turns out to have
// been removed in the meantime, its connections are reviewed as after any other removal. Call it before the mesh runs.
func (m *Manager) ReadRemembered() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.readNames()
}

// awaitNames waits while the rules of the previous run know names that this run has yet to hear about. Replacing those
// rules earlier would deny the clients on other hosts. The wait ends at most five seconds after the start.
func (m *Manager) awaitNames(ctx context.Context) error {
	for {
		m.mu.Lock()
		waiting := !m.loaded && len(m.watched) > 0 && m.cfg.Names != nil && !m.cfg.NamesReady()
		if waiting {
			m.readNames() // a large table loads its remembered names only now; see ReadRemembered
		}
		m.mu.Unlock()
		if !waiting {
			return nil
		}
		if err := backoff.Sleep(ctx, namesPoll); err != nil {
			return err
		}
	}
}

// reviewDepartures ends the connections that were allowed for a name which one of their ends has lost, or for an
// address that has ceased to be part of the internet or to lead to the resolver.
func (m *Manager) reviewDepartures(ctx context.Context, due <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-due:
		}
		if backoff.Sleep(ctx, departureDelay) != nil {
			return
		}
		m.mu.Lock()
		departed, internetChanged := m.departed, m.internet.changed
		m.departed, m.internet.changed = map[netip.Addr]bool{}, false
		m.mu.Unlock()
		if len(departed) == 0 && !internetChanged { // the previous review has covered the signal
			continue
		}
		began := time.Now()
		err := m.review("an address has lost its name, its resolver or its place in @internet", func(f gate.Flow) gate.Fate {
			if internetChanged && m.wasInternet(f.Connection) {
				return m.judge(f, withdrawnRules(nil, nil))
			}
			if departed[f.Source] || departed[f.Destination] {
				return m.judge(f, nil)
			}
			return gate.Keep
		})
		if err != nil {
			m.cfg.Log.Warn("connections of withdrawn names may remain open", "err", err)
		}
		_ = backoff.Sleep(ctx, reviewPauseFactor*time.Since(began)) // the select notices that ctx is canceled
	}
}

func (m *Manager) review(cause string, judge func(gate.Flow) gate.Fate) error {
	ended, err := m.kernel.Review(judge)
	if ended > 0 {
		m.cfg.Log.Info("connections ended by access rules", "cause", cause, "connections", ended)
	}
	return err
}

// Lost returns the sorted IDs of the workloads that are cut off because their ports are sealed, but their
// records have no lists.
func (m *Manager) Lost() (ids []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Nobody calls Remove for a guest without a record, so its port may be gone.
	for port, id := range m.lost {
		if _, err := m.cfg.Machine.Lookup(port); !errors.Is(err, device.ErrNoDevice) {
			ids = append(ids, id)
		}
	}

	slices.Sort(ids)
	return ids
}

// Problems returns the problems of the workloads' rules. unguarded lists the hosts on which some lack the address guard.
func (m *Manager) Problems(unguarded func() []string) (problems []problem.Problem) {
	m.mu.Lock()
	problems = append(problems, m.doubts()...)
	problems = append(problems, m.missingRefusals()...)
	var trusting []string
	for _, w := range m.byPort {
		if l := w.lists[acl.Ingress]; l != nil && l.chain.Groupings[gate.ByName] {
			trusting = append(trusting, w.id)
		}
	}
	m.mu.Unlock()
	if len(trusting) == 0 {
		return problems
	}
	if hosts := unguarded(); len(hosts) > 0 {
		const maxHosts = 10
		problems = append(problems, problem.RulesSpoofable.New("", "the access rules of %s allow clients by name, but workloads can use each other's addresses on %s",
			phrase.AndMore(slices.Min(trusting), len(trusting)), phrase.AndMore(strings.Join(hosts[:min(len(hosts), maxHosts)], ", "), max(1, len(hosts)-maxHosts+1))))
	}
	return problems
}
