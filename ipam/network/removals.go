package network

import (
	"bytes"
	"encoding/json"
	"errors"
)

// removals holds the IDs of the removed networks, which are kept for ever. The zero value is empty.
// In JSON it is an object with the value true for each ID.
type removals struct {
	all    map[string]bool
	recent []string // the IDs that are part of the stored state, oldest first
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
