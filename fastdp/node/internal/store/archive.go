package store

import (
	"encoding/json"
	"strconv"

	bolt "go.etcd.io/bbolt"
)

// archivePrefix and a number from 0 form the key of a record of the archive.
const archivePrefix = reservedPrefix + "removed-networks."

// An Archive is the list of JSON records in which the registry keeps old removals of networks. A record is
// never written again. An Archive is not safe for concurrent use.
type Archive struct {
	store *Store
	count int
}

// OpenArchive returns the archive, and the records of previous runs.
func (s *Store) OpenArchive() (a *Archive, restored [][]byte, err error) {
	for a = (&Archive{store: s}); ; a.count++ {
		var record json.RawMessage
		if found, err := s.Lookup(archiveKey(a.count), &record); err != nil || !found {
			return a, restored, err
		}
		restored = append(restored, record)
	}
}

// Add stores one more record.
func (a *Archive) Add(record []byte) error {
	if err := a.store.Set(archiveKey(a.count), json.RawMessage(record)); err != nil {
		return err
	}
	a.count++
	return nil
}

// Delete deletes all records.
func (a *Archive) Delete() error {
	err := a.store.update(func(tx *bolt.Tx) error {
		for i := range a.count {
			if err := tx.Bucket(bucketMeta).Delete([]byte(archiveKey(i))); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		a.count = 0
	}
	return err
}

func archiveKey(i int) string { return archivePrefix + strconv.Itoa(i) }
