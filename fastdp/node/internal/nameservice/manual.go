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

// manualNames exchanges the stored manual names with their copies. It belongs to one goroutine.
type manualNames struct {
	service *Service
	shared  *gossip.Map
	prefix  string                // of this host's keys in shared
	latest  map[string]manualName // by store.Name.Key

	retired atomic.Bool // set by Retire, from any goroutine
}

// Retire deletes the copies of this host's manual names. They would otherwise return if the host were
// reset and joined the cluster again.
func (n *Service) Retire() {
	if n.manual == nil {
		return
	}

	n.manual.retired.Store(true)
	n.manual.delete(maps.Collect(n.manual.shared.Prefix(n.manual.prefix)))
}

// openManualNames loads the versions of the stored names.
func (n *Service) openManualNames(stored []store.Name) *manualNames {
	var versions map[string]manualName
	n.cfg.Store.Get(store.KeyManualNames, &versions)

	m := &manualNames{
		service: n,
		shared:  n.attachments.Directory.Shared(),
		prefix:  fmt.Sprintf("name/%s/", n.all.router.Self().Name),
		latest:  maps.Collect(maps.All(versions)),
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
		for range m.shared.WatchPrefix(ctx, m.prefix) {
			chans.Wake(n.manualDue)
		}
	})

	for {
		if err := m.exchange(); err != nil {
			n.cfg.Log.Warn("manual DNS names not synchronized", "err", err)
		}

		select {
		case <-n.manualDue:
		case <-time.After(renewalCheck):
		case <-ctx.Done():
			return nil
		}
	}
}

func (m *manualNames) exchange() (err error) {
	state, before := m.service.cfg.Store, maps.Clone(m.latest)
	stored, err := state.Names()
	if err != nil {
		return err
	}
	m.noteChanges(stored)

	copies := maps.Collect(m.shared.Prefix(m.prefix))
	for _, value := range copies {
		err = errors.Join(err, m.adopt(value))
	}

	maps.DeleteFunc(m.latest, func(_ string, name manualName) bool {
		return name.Removed && time.Since(time.UnixMilli(name.Version)) > copyLife
	})
	if !maps.Equal(before, m.latest) {
		state.SetLater(store.KeyManualNames, m.latest)
	}

	if err == nil { // otherwise a copy that was not adopted would be deleted
		m.publish(copies)
	}
	return err
}

// noteChanges gives a new version to each name that a user has added or removed.
func (m *manualNames) noteChanges(stored []store.Name) {
	note := func(name manualName) {
		key := name.Record.Key()
		name.Version = max(time.Now().UnixMilli(), m.latest[key].Version+1)
		m.latest[key] = name
	}

	present := map[string]bool{}
	for _, record := range stored {
		if !record.IsManual() {
			continue
		}

		present[record.Key()] = true
		if name, known := m.latest[record.Key()]; !known || name.Removed {
			note(manualName{Record: record})
		}
	}

	for key, name := range m.latest {
		if !present[key] && !name.Removed {
			note(manualName{Record: name.Record, Removed: true})
		}
	}
}

// adopt applies a copy if it is later than the version on this host.
func (m *manualNames) adopt(value []byte) (err error) {
	name, valid := decodeManualName(value)
	n, record := m.service, name.Record
	if !valid || name.Version <= m.latest[record.Key()].Version {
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
	}
	return err
}

// publish replaces the given copies with the latest versions. A key is derived from its value,
// because the map prefers the last write, and an outdated host must not overwrite a copy that it
// has yet to see. Writes fail only if the map has stopped, and the next run then repeats them.
func (m *manualNames) publish(copies map[string][]byte) {
	if m.retired.Load() {
		m.delete(copies)
		return
	}

	period := time.Now().UnixMilli() / copyPeriod.Milliseconds()
	for _, name := range m.latest {
		value, _ := json.Marshal(name) // plain values
		key := fmt.Sprintf("%s%d/%x", m.prefix, period, sha256.Sum256(value))
		if copies[key] == nil {
			_ = m.shared.Set(key, value, gossip.WithTTL(copyLife))
		}
		delete(copies, key)
	}

	m.delete(copies)
}

func (m *manualNames) delete(copies map[string][]byte) {
	for key := range copies {
		_ = m.shared.Delete(key)
	}
}
