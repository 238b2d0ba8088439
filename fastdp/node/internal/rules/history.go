package rules

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
)

// A history holds what the resolver has told the workload at one port. Every workload has a history, with or without
// lists, because its cache keeps the answers when a list is set or changed. A history lasts as long as a record has its port.
type history struct {
	// mu may be taken while Manager.mu is held. The resolver takes only mu for a workload without allow-to, so that
	// a change of the rules never delays that workload's queries.
	mu    sync.Mutex
	table answers.Table
	// restricted is set while the workload has an allow-to list. The table then has no protected addresses, and
	// changes only while Manager.mu is held too.
	restricted bool
	parking

	// withheld has an allowed name for each protected address that the workload was given. Manager.mu guards it.
	withheld map[netip.Addr]string
}

// histories holds the history of each port.
type histories struct {
	mu     sync.Mutex
	byPort map[string]*history
}

// of returns the history of a port, and creates it if necessary.
func (s *histories) of(port string) *history {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.byPort[port]
	if h == nil {
		h = new(history)
		s.byPort[port] = h
	}
	return h
}

// find returns the history of a port, or nil.
func (s *histories) find(port string) *history {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byPort[port]
}

func (s *histories) all() map[string]*history {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.byPort)
}

// drop removes the history of a port, and returns it or nil.
func (s *histories) drop(port string) *history {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.byPort[port]
	delete(s.byPort, port)
	return h
}

// Forget drops the answers of a port, also from the disk. Call [Manager.Remove] first, because Forget does nothing while a
// workload with lists has the port.
func (m *Manager) Forget(port string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byPort[port] != nil {
		return
	}
	h := m.histories.drop(port)
	if h == nil {
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.parked && h.table.Len() > 0 { // otherwise park has woken the saver
		m.saverOf(false).wake()
	}
	m.deleteEntry(port, h)
}

// namesOf calls [answers.Table.NamesOf].
func (h *history) namesOf(addr netip.Addr, at time.Time) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.table.NamesOf(addr, at)
}

func (h *history) aliasesOf(name string) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.table.AliasesOf(name, time.Now())
}

func (h *history) addrs() []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.table.Addrs()
}

func (h *history) removeAddr(addr netip.Addr) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.table.RemoveAddr(addr)
}

func (h *history) nextExpiry() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.table.NextExpiry(time.Now())
}

func (h *history) isRestricted() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.restricted
}

func (h *history) isParked() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.parked
}

// setRestricted sets h.restricted, and reports whether that has changed it.
func (h *history) setRestricted(restricted bool) (changed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	changed, h.restricted = h.restricted != restricted, restricted
	if restricted {
		h.parked = false
	}
	return changed
}
