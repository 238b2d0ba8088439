package keyring

import (
	"encoding/json"
	"errors"
	"maps"
	"time"

	"github.com/overweave/overweave/mesh/record"
)

// This file has the parts of a Manager that use the disk. They run in one goroutine at a time, without locks.

// startWriter has the current step of a rotation carried out and the state stored, if that is still to be done. If
// it starts a goroutine for that, it returns a channel that is closed when the goroutine ends. The caller
// holds mu.
func (m *Manager) startWriter() <-chan struct{} {
	m.pending = m.dirty || m.dueStep() != nil
	if !m.pending || m.writer != nil {
		return nil
	}
	m.writer = make(chan struct{})
	go func() {
		for m.takePending() {
			m.rotate()
			m.save()
		}
	}()
	return m.writer
}

// awaitWriter waits for the goroutine that uses the disk, if there is such a goroutine.
func (m *Manager) awaitWriter() {
	m.mu.Lock()
	writer := m.writer
	m.mu.Unlock()

	if writer != nil {
		<-writer
	}
}

// takePending reports whether the writer has more to do, and otherwise ends the writer.
func (m *Manager) takePending() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.pending {
		m.pending = false
		return true
	}
	close(m.writer)
	m.writer = nil
	return false
}

// dueStep returns the step of a rotation that this peer has yet to carry out, or nil. The caller holds mu.
func (m *Manager) dueStep() *order {
	if o := m.orders[rotation]; o != nil && o.serial > m.applied && o.sealed[m.self.Name] != nil {
		return o
	}
	return nil
}

// rotate carries out the due step, if there is one.
func (m *Manager) rotate() {
	m.mu.Lock()
	o := m.dueStep()
	m.mu.Unlock()
	if o == nil {
		return
	}
	password, err := unseal(o.sealed[m.self.Name], m.key, m.self.Name, o.serial)
	switch {
	case err != nil:
	case o.expired(time.Now()):
		err = errors.New("the rotation has expired; check this host's clock")
	default:
		err = m.cfg.Router.SetPasswords(rotated(m.cfg.Router.Passwords(), o.kind, password)...)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil && m.failure == nil {
		m.cfg.Log.Error("password not rotated", "err", err)
	}
	m.failure = err
	if err == nil {
		m.applied, m.dirty = o.serial, true
	}
}

// save stores the state if it has changed.
func (m *Manager) save() {
	m.mu.Lock()
	revocations, applied, dirty := maps.Clone(m.orders), m.applied, m.dirty
	m.dirty = false
	m.mu.Unlock()
	if !dirty {
		return
	}
	delete(revocations, rotation)
	data, err := json.Marshal(state{append(revocations.Encode(), m.foreign...), applied})
	if err == nil && m.cfg.Store != nil {
		err = m.cfg.Store.Save(record.Orders, data)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil && m.unsaved == nil {
		m.cfg.Log.Error("revocations not stored", "err", err)
	}
	m.unsaved = err
	if err != nil {
		m.dirty = true
		return
	}
	for _, o := range revocations {
		m.stored = max(m.stored, o.serial)
	}
}
