package rules

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/peerclass"
)

// Screen judges an attachment's query for an outside name.
func (m *Manager) Screen(att workload.Record, q screen.Query) screen.Verdict {
	h := m.histories.of(att.Port)
	spare := att.AllowTo != nil && !m.isListed(att, h, q.Name) // the public internet is open without answers
	if spare && !slices.ContainsFunc(att.AllowTo.Rules, allow.Rule.IsInternet) {
		m.denyName(att.Port, q)
		return screen.Verdict{Denied: true}
	}
	port := att.Port
	return screen.Verdict{
		Restricted: att.AllowTo != nil || h.isRestricted(), // a first list takes effect before it is in the record
		Learn:      func(records []screen.Record) error { return m.learn(port, h, records, spare) },
	}
}

// isListed reports whether the allow-to list of an attachment has a name. It also accepts the target of an alias
// that the list has, because a cache that holds the alias asks only for the target.
func (m *Manager) isListed(att workload.Record, h *history, query string) bool {
	s := m.scopeOf(att)
	hasAny := func(names ...string) bool {
		return len(names) > 0 && slices.ContainsFunc(att.AllowTo.Rules, func(r allow.Rule) bool {
			return r.Name != "" && !r.IsInternet() && !r.IsHost() && slices.ContainsFunc(names, s.key(r.Name).covers)
		})
	}
	return hasAny(query) || hasAny(h.aliasesOf(query)...)
}

// learn adds the records of a response to the history of a port. If the workload has an allow-to list, learn returns
// when the kernel allows the addresses. That list may be newer than the query. See answers.Record for spare.
func (m *Manager) learn(port string, h *history, records []screen.Record, spare bool) error {
	records = records[:min(len(records), answers.MaxWithAliases)]
	if m.learnUnrestricted(h, records) {
		return nil
	}

	var protected []screen.Record
	records = slices.DeleteFunc(records, func(r screen.Record) bool {
		if !r.Addr.IsValid() || !m.isProtected(r.Addr) {
			return false
		}
		protected = append(protected, r)
		return true
	})

	_ = m.awaitNames(context.Background()) // it fails only if its context ends
	m.mu.Lock()
	defer m.mu.Unlock()
	h.mu.Lock()
	var changed []netip.Addr // the zero Addr stands for an alias
	m.remember(h, records, spare, func(key answers.Key) { changed = append(changed, key.Addr) })
	h.mu.Unlock()
	w := m.byPort[port]
	if w == nil || w.history != h { // the rules have just been lifted
		return nil
	}

	for _, r := range protected {
		m.withhold(w, r.Addr, append(h.aliasesOf(r.Name), r.Name))
	}
	if slices.Contains(changed, netip.Addr{}) {
		m.classifyAll(w)
	}
	for _, addr := range changed {
		if addr.IsValid() {
			m.classify(w, addr)
		}
	}
	for _, r := range records {
		m.expireBy(w, m.expiryOf(r, time.Now()))
	}
	return m.flush()
}

// learnUnrestricted is like learn, but does nothing and returns false if the workload has an allow-to list.
func (m *Manager) learnUnrestricted(h *history, records []screen.Record) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.restricted {
		m.remember(h, records, false, func(answers.Key) {})
	}
	return !h.restricted
}

// remember adds records to a history whose lock the caller holds. It calls changed for each record that has become
// valid or has been evicted.
func (m *Manager) remember(h *history, records []screen.Record, spare bool, changed func(answers.Key)) {
	h.parked = false

	now := time.Now()
	for _, r := range records {
		key, expires := answers.Key{Name: r.Name, Addr: r.Addr, Target: r.Target, Subtree: r.Subtree}, m.expiryOf(r, now)
		previous, evicted := h.table.Add(answers.Record{Key: key, Expires: expires, Spare: spare}, now)
		if evicted != (answers.Key{}) {
			changed(evicted)
		}
		if !previous.After(now) {
			changed(key)
		}
		if expires.After(roundUp(previous)) {
			m.saverOf(h.restricted).wake()
		}
	}
}

func (m *Manager) expiryOf(r screen.Record, now time.Time) time.Time {
	return now.Add(max(min(r.TTL, screen.MaxTTL), m.cfg.MinAnswerLifetime))
}

// adoptHistory connects a workload, which may be nil, to the history of its port. The caller holds mu.
func (m *Manager) adoptHistory(port string, w *restrictedWorkload) {
	h := m.histories.of(port)
	restricted := w != nil && w.lists[acl.Egress] != nil
	changed := h.setRestricted(restricted)
	if changed {
		m.saverOf(true).wake()
		m.saverOf(false).wake()
	}
	if w == nil {
		return
	}

	w.history = h
	if changed && restricted {
		for _, addr := range h.addrs() {
			if m.isProtected(addr) {
				m.removeProtected(w, addr)
			}
		}
	}
	m.classifyAll(w)
	m.expireBy(w, h.nextExpiry())
}

// closeAnswers closes the addresses that answers have opened for a workload. The history stays with the port.
func (m *Manager) closeAnswers(w *restrictedWorkload) {
	w.expiry.stop()
	if w.lists[acl.Egress] != nil {
		m.classifyAll(&restrictedWorkload{addrs: w.addrs, history: w.history})
	}
}

// answered reports whether a rule's outside name has resolved to an address, with an answer that is valid at the given time.
func (w *restrictedWorkload) answered(r rule, addr netip.Addr, at time.Time) bool {
	return r.isOutside() && slices.ContainsFunc(w.history.namesOf(addr, at), r.name.key.covers)
}

// classify puts an outside address into the class for the workload's names that resolve to that address now.
func (m *Manager) classify(w *restrictedWorkload, addr netip.Addr) {
	var features []peerclass.Feature
	if l := w.lists[acl.Egress]; l != nil {
		names := w.history.namesOf(addr, time.Now())
		for _, r := range l.rules {
			if r.isOutside() && slices.ContainsFunc(names, r.name.key.covers) {
				features = append(features, peerclass.Feature{ID: r.name.id})
			}
		}
	}
	features = sortFeatures(features)
	for _, own := range w.addrs {
		if own.Is4() == addr.Is4() {
			m.byAnswer.Set(pair{own, addr}, features)
		}
	}
}

func (m *Manager) classifyAll(w *restrictedWorkload) {
	for _, addr := range w.history.addrs() {
		m.classify(w, addr)
	}
}

// An expiry is the timer for the next answer of a workload that expires.
type expiry struct {
	timer *time.Timer // nil if no answer is valid
	due   time.Time
}

func (e *expiry) stop() {
	if e.timer != nil {
		e.timer.Stop()
		e.timer = nil
	}
}

// expireBy makes sure that the workload's answers are checked by the given time, unless that time is zero. The check is
// up to a second late, so that a workload causes at most one check a second.
func (m *Manager) expireBy(w *restrictedWorkload, due time.Time) {
	e := &w.expiry
	if due.IsZero() || w.lists[acl.Egress] == nil || m.stopped || e.timer != nil && !due.Before(e.due) {
		return
	}
	e.stop()
	e.due, e.timer = due, time.AfterFunc(time.Until(due)+time.Second, func() { m.expire(w.port) })
}

// expire closes the addresses whose answers have expired. Connections that are open stay open.
func (m *Manager) expire(port string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.byPort[port]
	if w == nil || m.stopped {
		return
	}
	w.expiry.stop()
	m.expireBy(w, w.history.nextExpiry()) // first, so that no answer can expire between the two steps unnoticed
	m.classifyAll(w)
	m.follow()
}
