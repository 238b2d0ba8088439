package nameservice

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// The DNS table cannot tell a restored host that its manual names are outdated. Peers drop a host's
// entries soon after it stops, and a tombstone there need not come from a user. Each host therefore
// leaves a versioned copy of its manual names with its peers, and adopts later copies when it returns.
const (
	// A host renews its copies once in each copyPeriod, so they outlast an absence of two periods.
	// They expire because their host may never return.
	copyPeriod = 7 * 24 * time.Hour
	copyLife   = 3 * copyPeriod

	// renewalCheck is how often a host checks for a new period, and retries after a disk error.
	renewalCheck = time.Hour

	// The state file has all versions in one record, so each name lengthens the pause between two writes
	// of that record. That limits the writes to about 75 KB per second. If a crash loses a version, the next
	// run finds the change in the stored names.
	savePausePerName = 2 * time.Millisecond
)

// A manualName is the latest change to a manual name.
type manualName struct {
	Record store.Name `json:"record"`
	// Version is the time of the change in Unix milliseconds, or 1 if that is unknown. It exceeds the
	// previous version, whatever the clock says.
	Version int64 `json:"version"`
	Removed bool  `json:"removed,omitempty"`
}

func decodeManualName(data []byte) (m manualName, valid bool) {
	err := json.Unmarshal(data, &m)
	return m, err == nil && m.Record.IsManual() && m.Record.Name != "" && m.Record.Addr.IsValid()
}

// manualChanges collects the names and the copies that may have changed. It is safe for concurrent use.
type manualChanges struct {
	due chan struct{}

	mu     sync.Mutex
	names  map[string]bool // by store.Name.Key
	copies map[string]bool // by the key in the shared map
}

func newManualChanges() *manualChanges {
	return &manualChanges{due: make(chan struct{}, 1), names: map[string]bool{}, copies: map[string]bool{}}
}

func (c *manualChanges) markName(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.names[key] = true
}

func (c *manualChanges) markCopy(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.copies[key] = true
}

// take returns the marks, and clears them.
func (c *manualChanges) take() (names, copies map[string]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	names, copies = c.names, c.copies
	c.names, c.copies = map[string]bool{}, map[string]bool{}
	return names, copies
}

// noteManual has the versions of some records updated, after the store has changed.
func (n *Service) noteManual(records []store.Name) {
	if n.manual == nil { // its first exchange covers all names
		return
	}

	for _, record := range records {
		n.manual.changes.markName(record.Key())
		chans.Wake(n.manual.changes.due)
	}
}

// manualNames exchanges the stored manual names with their copies. It belongs to one goroutine.
type manualNames struct {
	service *Service
	shared  *gossip.Map
	prefix  string                // of this host's keys in shared
	latest  map[string]manualName // by store.Name.Key
	unsaved bool                  // latest differs from the state file

	// These maps relate each name to the key of its latest copy.
	copyOf map[string]string // by store.Name.Key
	nameOf map[string]string // by the key in shared

	// Any goroutine may use these fields.
	changes *manualChanges
	retired atomic.Bool // set by Retire
}

// Retire deletes the copies of this host's manual names. They would otherwise return if the host were
// reset and joined the cluster again.
func (n *Service) Retire() {
	if n.manual == nil {
		return
	}

	n.manual.retired.Store(true)
	for key := range maps.Collect(n.manual.shared.Prefix(n.manual.prefix)) {
		_ = n.manual.shared.Delete(key) // it fails only if the map has stopped
	}
}

// openManualNames loads the versions of the stored names.
func (n *Service) openManualNames(shared *gossip.Map, self peer.Name, stored []store.Name) *manualNames {
	var versions map[string]manualName
	n.cfg.Store.Get(store.KeyManualNames, &versions)

	m := &manualNames{
		service: n,
		shared:  shared,
		prefix:  fmt.Sprintf("name/%s/", self),
		latest:  maps.Collect(maps.All(versions)),
		copyOf:  map[string]string{},
		nameOf:  map[string]string{},
		changes: newManualChanges(),
	}
	for _, record := range stored {
		if _, known := m.latest[record.Key()]; !known && record.IsManual() { // it is from a state file without versions
			m.latest[record.Key()] = manualName{Record: record, Version: 1}
		}
	}

	if !maps.Equal(versions, m.latest) {
		n.cfg.Store.SetLater(store.KeyManualNames, m.latest)
	}
	return m
}

func (m *manualNames) run(ctx context.Context) error {
	n := m.service
	if n.attachments.Directory.WaitSync(ctx) != nil {
		return nil
	}

	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		for e := range m.shared.WatchPrefix(ctx, m.prefix) {
			m.changes.markCopy(e.Key)
			chans.Wake(m.changes.due)
		}
	})

	renewal := time.NewTicker(renewalCheck)
	defer renewal.Stop()
	defer m.save()

	var savePause <-chan time.Time // nil unless the versions were saved recently
	m.markAll()
	for {
		if err := m.exchange(); err != nil {
			n.cfg.Log.Warn("manual DNS names not synchronized", "err", err)
		}

		if m.unsaved && savePause == nil {
			m.save()
			savePause = time.After(time.Duration(len(m.latest)) * savePausePerName)
		}

		select {
		case <-m.changes.due:
		case <-savePause:
			savePause = nil
		case <-renewal.C:
			m.markAll()
		case <-ctx.Done():
			return nil
		}
	}
}

// save passes the versions to the store if they have changed.
func (m *manualNames) save() {
	if m.unsaved {
		m.service.cfg.Store.SetLater(store.KeyManualNames, m.latest)
		m.unsaved = false
	}
}

// markAll makes the next exchange cover all names and all copies.
func (m *manualNames) markAll() {
	for key := range m.latest {
		m.changes.markName(key)
	}
	for key := range m.shared.Prefix(m.prefix) {
		m.changes.markCopy(key)
	}

	for _, key := range m.service.cfg.Store.NameKeys() {
		m.changes.markName(key)
	}
}

// exchange brings the marked names and copies up to date. Its cost does not depend on the other names.
func (m *manualNames) exchange() (err error) {
	names, copies := m.changes.take()
	for key := range names {
		m.noteChange(key)
	}

	for key := range copies {
		if name, isLatest := m.nameOf[key]; isLatest { // it may have expired, or a peer may have deleted it
			names[name] = true
			continue
		}

		value, exists := m.shared.Get(key)
		if !exists {
			delete(copies, key)
			continue
		}
		name, valid := decodeManualName(value)
		if !valid {
			continue
		}

		names[name.Record.Key()] = true
		m.noteChange(name.Record.Key())
		if failed := m.adopt(name); failed != nil {
			err = errors.Join(err, failed)
			delete(copies, key) // a copy that was not adopted must not be deleted
			m.changes.markCopy(key)
		}
	}

	// A copy is deleted only after its successor has been written.
	for key := range names {
		if previous := m.publish(key); previous != "" {
			copies[previous] = true
		}
	}
	for key := range copies {
		if _, isLatest := m.nameOf[key]; !isLatest {
			_ = m.shared.Delete(key)
		}
	}
	return err
}

// noteChange gives a new version to a name if a user has added or removed it.
func (m *manualNames) noteChange(key string) {
	record, stored := m.service.cfg.Store.LookupName(key)
	present := stored && record.IsManual()

	name, known := m.latest[key]
	wasPresent := known && !name.Removed
	if present == wasPresent {
		return
	}

	if present {
		name.Record = record
	}
	name.Removed = !present
	name.Version = max(time.Now().UnixMilli(), name.Version+1)
	m.latest[key] = name
	m.unsaved = true
}

// adopt applies a copy if it is later than the version on this host.
func (m *manualNames) adopt(name manualName) (err error) {
	n, record := m.service, name.Record
	if name.Version <= m.latest[record.Key()].Version {
		return nil
	}

	if name.Removed {
		n.Table.Unregister(dns.Match{Name: record.Name, Owner: record.Owner, Addr: record.Addr})
		err = n.cfg.Store.DeleteNames([]store.Name{record})
	} else {
		n.registerStored(record)
		err = n.cfg.Store.PutNames(record)
	}

	if err == nil {
		m.latest[record.Key()] = name
		m.unsaved = true
	}
	return err
}

// publish writes the latest version of a name to the shared map, and returns the key of the copy that it wrote
// before, or "". It forgets a name that was removed long ago.
//
// A key is derived from its value, because the map prefers the last write, and an outdated host must not overwrite
// a copy that it has yet to see. Writes fail only if the map has stopped, and the next run then repeats them.
func (m *manualNames) publish(key string) (previous string) {
	previous = m.copyOf[key]
	delete(m.copyOf, key)
	delete(m.nameOf, previous)

	name, known := m.latest[key]
	if name.Removed && time.Since(time.UnixMilli(name.Version)) > copyLife {
		delete(m.latest, key)
		m.unsaved = true
		return previous
	}
	if !known || m.retired.Load() {
		return previous
	}

	value, _ := json.Marshal(name) // plain values
	period := time.Now().UnixMilli() / copyPeriod.Milliseconds()
	next := fmt.Sprintf("%s%d/%x", m.prefix, period, sha256.Sum256(value))
	if _, exists := m.shared.Get(next); !exists {
		_ = m.shared.Set(next, value, gossip.WithTTL(copyLife))
	}

	m.copyOf[key] = next
	m.nameOf[next] = key
	return previous
}
