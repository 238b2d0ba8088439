package network

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"time"
)

const (
	// keepRecent is the number of removals that are neither archived nor forgotten. They cover hosts
	// that return after their addresses were reclaimed or from a backup.
	keepRecent = 128
	// maxRemovals bounds the removals that are kept for absent peers. They take 200 KB on the disk.
	maxRemovals = 10000
)

// removals holds the IDs of the removed networks that this peer remembers. The zero value is empty.
// In JSON it is an object with the value true for each recent ID.
type removals struct {
	all    map[string]bool
	recent []string // the IDs that are not in the archive, oldest first
	// obsolete is set when the archived IDs have been forgotten, until the archive has been deleted.
	obsolete bool
}

// forgetRemovals forgets all removals except for the recent ones, and reports whether s has changed.
// It sets s.Forgotten to a time.
func (s *state) forgetRemovals(before time.Time) bool {
	r := &s.Removed
	keep := latest(r.recent, keepRecent)
	if len(keep) == len(r.all) {
		return false
	}

	*r = removals{obsolete: r.obsolete || len(r.all) > len(r.recent)}
	for _, id := range keep {
		r.add(id)
	}
	s.Unproven = slices.DeleteFunc(s.Unproven, func(id string) bool { return !r.all[id] })
	s.Forgotten = before.UnixMilli()
	return true
}

// add records a valid ID as the latest removal, unless it is known.
func (s *removals) add(id string) { s.insert(len(s.recent), id) }

// addOldest is like add for the removal that is to be forgotten first.
func (s *removals) addOldest(id string) { s.insert(0, id) }

func (s *removals) insert(position int, id string) {
	if s.all[id] {
		return
	}
	if s.all == nil {
		s.all = map[string]bool{}
	}
	s.all[id] = true
	s.recent = slices.Insert(s.recent, position, id)
}

func (s *removals) drop(id string) {
	delete(s.all, id)
	s.recent = without(s.recent, id)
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

// restoreArchive adds the archived removals. The state may have them too, after a crash.
func (s *state) restoreArchive(archive [][]byte) error {
	all := map[string]bool{}
	for _, data := range archive {
		var ids map[string]bool
		if err := json.Unmarshal(data, &ids); err != nil {
			return err
		}
		for id := range ids {
			if s.Networks[id].Doubt != undoubted { // the removal was unproven, and the network is back
				continue
			}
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
