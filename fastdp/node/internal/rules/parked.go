package rules

import (
	"encoding/json"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
)

// A saved guest has its answers in its cache when it resumes, so a history outlasts its device. Such a
// history does not change. It therefore gets its own entry in the store, which is written once, and
// the savers leave it out of the records that they rewrite for the running workloads.
//
// A parked history is not restricted. Its protected addresses are removed when a list applies again.

// parking is the part of a history that concerns its own entry in the store. history.mu guards it.
type parking struct {
	parked   bool // no answer and no allow-to list has been added since the device went
	unsaved  bool // the entry has to be written
	hasEntry bool // the store has an entry, which may be from an earlier pause
}

// park notes that the device of a port has gone, unless a workload with lists has the port by now.
func (m *Manager) park(port string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.histories.find(port)
	if h == nil || m.byPort[port] != nil {
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.parked || h.table.Len() == 0 {
		return
	}
	h.parked = true
	h.unsaved = true
	m.saverOf(false).wake()
}

// saveParked passes a history that has just been parked to the store.
func (m *Manager) saveParked(port string, h *history) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.parked || !h.unsaved {
		return
	}
	h.unsaved = false

	entry := storedAnswers{}
	order := 0
	for r := range h.table.All() {
		if r.Expires.After(time.Now()) {
			entry.add(port, storedRecord{r, order})
			order++
		}
	}

	if len(entry) == 0 {
		m.deleteEntry(port, h)
		return
	}
	m.cfg.Store.PutParkedAnswersLater(port, entry)
	h.hasEntry = true
}

// deleteEntry deletes the entry of a history whose lock the caller holds.
func (m *Manager) deleteEntry(port string, h *history) {
	if h.hasEntry {
		m.cfg.Store.DeleteParkedAnswersLater(port)
	}
	h.hasEntry = false
	h.unsaved = false
}

// loadParked adds the stored entries to the histories. It deletes the entries that have expired, or
// whose workloads are gone or restricted again.
func (m *Manager) loadParked() {
	entries, err := m.cfg.Store.ParkedAnswers()
	if err != nil {
		m.cfg.Log.Warn("DNS answers of parked workloads not loaded", "err", err)
	}

	for port, entry := range entries {
		records := validRecords(entry, port)
		h := m.histories.find(port)
		if h == nil || h.restricted || len(records) == 0 {
			m.cfg.Store.DeleteParkedAnswersLater(port)
			continue
		}

		for _, r := range records {
			h.table.Add(r, time.Now())
		}
		h.parked = true
		h.hasEntry = true
	}
}

// validRecords returns the records of an entry that have not expired. A damaged entry has no records.
func validRecords(entry json.RawMessage, port string) (records []answers.Record) {
	var saved storedAnswers
	if json.Unmarshal(entry, &saved) != nil {
		return nil
	}

	for _, r := range saved.recordsOf(port) {
		if r.Expires.After(time.Now()) {
			records = append(records, r.Record)
		}
	}
	return records
}
