package network

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/record"
)

var errStopped = errors.New("the registry has stopped")

// store collects the changes that the other parts make to the state. Only the goroutine of Run writes
// them to the disk, without holding a lock, so a stalled disk delays neither the rules of this host nor
// the requests of other peers.
type store struct {
	records  record.Store  // nil if nothing is stored
	index    *serviceIndex // has the services of state.Peers
	log      *slog.Logger
	wake     chan struct{}
	failing  bool // the last write has failed; used only by the writing goroutine
	archived int  // the number of records in the archive; used likewise

	mu      sync.Mutex
	state   state
	unsaved bool   // state has changes that are not stored
	next    *write // has not begun yet

	journal        []journalEntry // since the state was encoded; incomplete if unsaved is set
	journaled      int            // the number of backends and addresses that have changed since then
	journalUnsaved bool
}

// loadState returns the stored state including the archived removals, and the number of records in the
// archive. records may be nil.
func loadState(records record.Store) (stored state, archived int, err error) {
	if records == nil {
		records = new(record.MemStore)
	}

	data, err := records.Load(record.Networks)
	if err != nil {
		return state{}, 0, fmt.Errorf("load record %q: %w", record.Networks, err)
	}
	if stored, err = decodeState(data); err != nil {
		return state{}, 0, fmt.Errorf("record %q in Config.Store is damaged: %w; %s", record.Networks, err, damageRemedy)
	}

	if stored.replay, err = loadJournal(records, stored.Journal); err != nil {
		return state{}, 0, err
	}

	var archive [][]byte
	for {
		key := record.RemovedNetworks(len(archive))
		data, err := records.Load(key)
		if err != nil {
			return state{}, 0, fmt.Errorf("load record %q: %w", key, err)
		}
		if len(data) == 0 {
			break
		}
		archive = append(archive, data)
	}

	if err := stored.restoreArchive(archive); err != nil {
		return state{}, 0, fmt.Errorf("a record of removed networks in Config.Store is damaged: %w; %s", err, damageRemedy)
	}
	return stored, len(archive), nil
}

const damageRemedy = "restore it from a backup, or delete it to get the networks from other peers"

// A write is one attempt to store the state.
type write struct {
	done chan struct{}
	err  error // valid when done is closed
	size int   // of the state that was written, in bytes; valid likewise
}

func newWrite() *write { return &write{done: make(chan struct{})} }

func (w *write) finish(err error) {
	w.err = err
	close(w.done)
}

// wait returns the result of the write.
func (w *write) wait(ctx context.Context) error {
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
		return fmt.Errorf("store the networks: %w", ctx.Err())
	}
}

// update calls edit, which reports whether it has changed the state. It does not write to the disk.
func (s *store) update(edit func(*state) (changed bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsaved = edit(&s.state) || s.unsaved
}

// setExpiring replaces the list of this peer's virtual addresses without backends.
func (s *store) setExpiring(list []heldAddr) {
	s.update(func(st *state) (changed bool) {
		changed, st.Expiring = !slices.Equal(list, st.Expiring), list
		return changed
	})
}

// isRemoved reports whether a user is known to have removed the network with an ID.
func (s *store) isRemoved(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.isRemoved(id)
}

// view calls read, which must not change the state.
func (s *store) view(read func(*state)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	read(&s.state)
}

// saveSoon requests a write of all changes so far, and returns that write. It does not block.
func (s *store) saveSoon() *write {
	s.mu.Lock()
	defer s.mu.Unlock()
	chans.Wake(s.wake)
	return s.next
}

// run performs the requested writes until ctx is done.
func (s *store) run(ctx context.Context) {
	for {
		select {
		case <-s.wake:
			s.saveNext()
		case <-ctx.Done():
			return
		}
	}
}

// close stores the remaining changes, and makes later writes fail. Call it after run has returned.
func (s *store) close() {
	s.update(func(*state) bool { return len(s.journal) > 0 })
	s.saveNext()
	s.saveSoon().finish(errStopped)
}

// saveNext performs the next write, and logs when the disk begins to fail and when it has recovered.
func (s *store) saveNext() {
	s.mu.Lock()
	w := s.next
	s.next = newWrite()
	s.mu.Unlock()

	var err error
	w.size, err = s.save()
	if err != nil && !s.failing {
		s.log.Warn("networks not stored", "err", err)
	} else if err == nil && s.failing {
		s.log.Info("networks stored again")
	}
	s.failing = err != nil
	w.finish(err)
}

// save stores the state if it has unsaved changes, and returns the size of the data.
func (s *store) save() (size int, err error) {
	if s.records == nil {
		return 0, nil
	}
	s.archive()

	key := record.Networks
	data, obsolete := s.takeChanges()
	if data == nil {
		key, data = record.NetworkJournal, s.takeJournal()
	}
	if data == nil {
		return 0, nil
	}

	err = s.records.Save(key, data)
	if err == nil && obsolete { // only now does the disk have state.Forgotten
		err = s.deleteArchive()
	}
	if err != nil {
		s.update(func(st *state) bool {
			st.Removed.obsolete = st.Removed.obsolete || obsolete
			return true
		})
		return 0, fmt.Errorf("store the networks: %w", err)
	}
	return len(data), nil
}

// takeChanges returns the encoded state, or nil if nothing has changed, and whether the archive is to be
// deleted. It marks the state as saved.
func (s *store) takeChanges() (data []byte, obsolete bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.unsaved {
		return nil, false
	}
	obsolete = s.state.Removed.obsolete
	s.unsaved, s.state.Removed.obsolete = false, false

	s.journal = nil
	s.journaled = 0
	s.journalUnsaved = false
	s.state.Journal = ""
	if s.index.len() > smallState {
		s.state.Journal = rand.Text()[:8]
	}

	data, _ = json.Marshal(s.state.withServices(s.index)) // plain values
	return data, obsolete
}

// archive moves the older removals from the state to the archive if there are enough of them.
func (s *store) archive() {
	var ids []string
	s.view(func(st *state) { ids = st.Removed.overflow() })
	if len(ids) == 0 {
		return
	}
	data, _ := removals{recent: ids}.MarshalJSON() // never fails
	if err := s.records.Save(record.RemovedNetworks(s.archived), data); err != nil {
		if !s.failing {
			s.log.Warn("removed networks not archived", "err", err) // the state keeps them
		}
		return
	}

	s.archived++
	s.update(func(st *state) bool {
		st.Removed.noteArchived(ids)
		return true
	})
}

// deleteArchive deletes the last record first, because loadState would not find a record behind a gap.
func (s *store) deleteArchive() error {
	for ; s.archived > 0; s.archived-- {
		if err := s.records.Save(record.RemovedNetworks(s.archived-1), nil); err != nil {
			return err
		}
	}
	return nil
}
