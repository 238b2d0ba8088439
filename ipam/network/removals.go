package network

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"time"
)

const (
	// keepRecent is the number of removals that are neither archived nor forgotten before keepTime has passed. They
	// cover the networks that were removed before they had a serial, and a rollback to release 0.5, which does not
	// read the archive.
	keepRecent = 128
	// keepTime is the shortest time for which such a removal is kept. The longest time is twice that.
	keepTime = 7 * 24 * time.Hour
)

// removals holds the IDs of the removed networks that this peer remembers. The zero value is empty.
// In JSON it is an object with the value true for each recent ID.
type removals struct {
	all    map[string]bool
	recent []string // the IDs that are not in the archive, oldest first
	// obsolete is set when the archived IDs have been forgotten, until the archive has been deleted.
	obsolete bool
}

// A mark notes the latest removal at some time, which saves storing a time for each removal.
type mark struct {
	ID   string `json:"id,omitempty"`
	Time int64  `json:"time"` // in Unix seconds
}

// forgetRemovals forgets all removals except for the recent ones, and reports whether s has changed. The horizon
// takes their place, so it does no harm if a wrong clock makes a removal expire early.
func (s *state) forgetRemovals(now time.Time) (changed bool) {
	r := &s.Removed
	keep := r.recent[max(len(r.recent)-keepRecent, 0):]
	if now.Sub(time.Unix(s.Mark.Time, 0)).Abs() >= keepTime && len(keep) > 0 {
		keep = keep[slices.Index(keep, s.Mark.ID)+1:]
		s.Mark, changed = mark{r.recent[len(r.recent)-1], now.Unix()}, true
	}
	if !slices.Contains(keep, s.Mark.ID) {
		s.Mark.ID = "" // all remaining removals are later
	}
	if len(keep) == len(r.all) {
		return changed
	}
	*r = removals{obsolete: r.obsolete || len(r.all) > len(r.recent)}
	for _, id := range keep {
		r.add(id)
	}
	return true
}

// add records a valid ID, and reports whether it is new.
func (s *removals) add(id string) bool {
	if s.all[id] {
		return false
	}
	if s.all == nil {
		s.all = map[string]bool{}
	}
	s.all[id], s.recent = true, append(s.recent, id)
	return true
}

// overflow returns the older removals if there are enough of them for a record of the archive.
func (s *removals) overflow() []string {
	if len(s.recent) < 2*keepRecent || s.obsolete {
		return nil
	}
	return slices.Clone(s.recent[:len(s.recent)-keepRecent])
}

// noteArchived is called when the result of overflow has been stored.
func (s *removals) noteArchived(ids []string) {
	if len(s.recent) == 0 || s.recent[0] != ids[0] { // they have been forgotten in the meantime
		s.obsolete = true
		return
	}
	s.recent = slices.Clone(s.recent[len(ids):])
}

// restoreArchive adds the archived removals. The state may have them too, after a crash or a rollback.
func (s *state) restoreArchive(archive [][]byte) error {
	all := map[string]bool{}
	for _, data := range archive {
		var ids map[string]bool
		if err := json.Unmarshal(data, &ids); err != nil {
			return err
		}
		for id := range ids {
			all[id] = true
			delete(s.Networks, id)
		}
	}
	recent := s.Removed.recent
	s.Removed = removals{all: all}
	for _, id := range recent {
		s.Removed.add(id)
	}
	return nil
}

// MarshalJSON keeps the order of the IDs. Encoding a map would sort them each time.
func (s removals) MarshalJSON() ([]byte, error) {
	data := append(make([]byte, 0, 2+len(s.recent)*len(`"0123456789ab":true,`)), '{')
	for _, id := range s.recent {
		data = append(append(append(data, '"'), id...), `":true,`...)
	}
	return append(bytes.TrimSuffix(data, []byte(",")), '}'), nil
}

// UnmarshalJSON adds the valid IDs in the order in which they appear.
func (s *removals) UnmarshalJSON(data []byte) error {
	d := json.NewDecoder(bytes.NewReader(data))
	if first, _ := d.Token(); first != nil && first != json.Delim('{') { // package json has checked the syntax
		return errors.New("the removed networks are not a JSON object")
	}
	for d.More() {
		key, _ := d.Token()
		if err := d.Decode(new(bool)); err != nil {
			return err
		}
		if id, _ := key.(string); idPattern.MatchString(id) {
			s.add(id)
		}
	}
	return nil
}
