package store

import (
	"encoding/json"
	"strconv"
)

// archivePrefix and a number from 0 form the key of a record of the archive.
const archivePrefix = reservedPrefix + "removed-networks."

// An Archive is the list of JSON records in which the registry keeps old removals of networks. A record is
// never written again. An Archive is not safe for concurrent use.
type Archive struct {
	Restored [][]byte // the records of previous runs
	store    *Store
	count    int
}

// OpenArchive reads the archive.
func (s *Store) OpenArchive() (*Archive, error) {
	for a := (&Archive{store: s}); ; a.count++ {
		var record json.RawMessage
		if found, err := s.Lookup(a.nextKey(), &record); err != nil || !found {
			return a, err
		}
		a.Restored = append(a.Restored, record)
	}
}

// Add stores one more record.
func (a *Archive) Add(record []byte) error {
	if err := a.store.Set(a.nextKey(), json.RawMessage(record)); err != nil {
		return err
	}
	a.count++
	return nil
}

func (a *Archive) nextKey() string { return archivePrefix + strconv.Itoa(a.count) }
