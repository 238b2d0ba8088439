package network

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
)

// keepRecent is the number of removals that always stay in the state. Release 0.5 does not read the archive, so after a
// rollback it has only these until another peer sends the rest. They are the removals that an absent peer may have missed.
const keepRecent = 128

// removals holds the IDs of the removed networks, which are kept for ever. The zero value is empty.
// In JSON it is an object with the value true for each recent ID.
type removals struct {
	all    map[string]bool
	recent []string // the IDs that are not in the archive, oldest first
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

// archive passes the older removals to save if there are enough of them.
func (s *removals) archive(save func([]byte) error) error {
	old := len(s.recent) - keepRecent
	if old < keepRecent {
		return nil
	}
	data, _ := removals{recent: s.recent[:old]}.MarshalJSON() // never fails
	if err := save(data); err != nil {
		return err
	}
	s.recent = slices.Clone(s.recent[old:])
	return nil
}

// restoreArchive adds the archived removals. The state may have them too, after a crash or a rollback.
func (s *state) restoreArchive(archive [][]byte) error {
	var old removals
	for _, data := range archive {
		if err := json.Unmarshal(data, &old); err != nil {
			return err
		}
	}
	recent := slices.DeleteFunc(s.Removed.recent, func(id string) bool { return old.all[id] })
	s.Removed.recent = nil
	s.merge(news{removed: old.recent})
	s.Removed.recent = recent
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
