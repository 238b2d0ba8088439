package network

import (
	"encoding/json"
	"fmt"
	"maps"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// Most changes of the state are single backends and virtual addresses of other peers. If the state
// is large, they go to a second record, the journal, until there are enough of them to justify
// writing the state. A stop always writes the state, because release 0.9 ignores the journal.

const (
	// smallState is the number of services and backends up to which a change rewrites the state. The
	// cost of such a write is mostly the wait for the disk.
	smallState = 256
	// maxJournal is the number of backends and addresses in a journal, which then has about 8 KB.
	maxJournal = 64
)

// A journal lists the changes since the state was written.
type journal struct {
	ID      string         `json:"id"` // the journal is obsolete unless this is state.Journal
	Entries []journalEntry `json:"entries"`
}

type journalEntry struct {
	Peer peer.Name `json:"peer"`
	serviceChange
}

// noteChange records a change of another peer's services, which the index has already.
func (s *store) noteChange(name peer.Name, change serviceChange) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.journaled += change.len()
	if s.unsaved || s.state.Journal == "" || s.journaled > maxJournal {
		s.unsaved = true
		return
	}
	s.journal = append(s.journal, journalEntry{name, change})
	s.journalUnsaved = true
}

// takeJournal returns the encoded journal, or nil if nothing has changed. It marks the journal as saved.
func (s *store) takeJournal() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	// While the state has changes, the journal may have gaps.
	if !s.journalUnsaved || s.unsaved {
		return nil
	}
	s.journalUnsaved = false
	data, _ := json.Marshal(journal{s.state.Journal, s.journal}) // plain values
	return data
}

// loadJournal returns the changes that follow a stored state. Like the state's copies of the peers'
// records, they only bridge the time until those peers are heard again, so a damaged journal is ignored.
func loadJournal(records record.Store, id string) ([]journalEntry, error) {
	if id == "" {
		return nil, nil
	}

	data, err := records.Load(record.NetworkJournal)
	if err != nil {
		return nil, fmt.Errorf("load record %q: %w", record.NetworkJournal, err)
	}
	return parseJournal(data, id), nil
}

func parseJournal(data []byte, id string) []journalEntry {
	var j journal
	if json.Unmarshal(data, &j) != nil || j.ID != id {
		return nil
	}

	for i, e := range j.Entries {
		j.Entries[i].serviceChange = e.valid()
	}
	return j.Entries
}

// moveServices moves the services of the stored peers to an index, and applies the journal to them.
func (s *state) moveServices(index *serviceIndex) {
	for name, p := range s.Peers {
		index.apply(name, serviceChange{Added: p.Backends, Held: p.Held})
		p.Backends = nil
		p.Held = nil
		s.Peers[name] = p
	}

	for _, e := range s.replay {
		if _, known := s.Peers[e.Peer]; known {
			index.apply(e.Peer, e.serviceChange)
		}
	}
	s.replay = nil
	s.Journal = "" // a new journal would overwrite these changes, so the next write is a whole state
}

// withServices is the reverse of moveServices. It returns a copy of the state for the disk.
func (s state) withServices(index *serviceIndex) state {
	s.Peers = maps.Clone(s.Peers)
	for name, p := range s.Peers {
		p.Backends = index.backendsOf(name)
		p.Held = index.heldBy(name)
		s.Peers[name] = p
	}
	return s
}
