package store

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	bolt "go.etcd.io/bbolt"
)

// bucketNames maps Name.key to a Name as JSON. Versions that do not know the bucket leave it alone.
var bucketNames = []byte("names")

// Name is a DNS record that a client has added.
type Name struct {
	Name  string
	Owner string
	Addr  netip.Addr
	// Attached reports whether Owner was an attached container when the record was added.
	Attached bool `json:",omitempty"`
}

func (n Name) key() []byte {
	return fmt.Appendf(nil, "%s %s %s", n.Addr, strings.ToLower(strings.TrimSuffix(n.Name, ".")), n.Owner)
}

// Names returns the stored DNS records. It skips invalid records.
func (s *Store) Names() (names []Name, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketNames).ForEach(func(_, value []byte) error {
			if n := (Name{}); json.Unmarshal(value, &n) == nil {
				names = append(names, n)
			}
			return nil
		})
	})
	return names, err
}

// PutName stores a DNS record. It does not write to the disk if the record is stored already.
func (s *Store) PutName(n Name) error {
	value, err := json.Marshal(n)
	if err != nil {
		return err
	}
	stored := false
	err = s.view(func(tx *bolt.Tx) error {
		stored = bytes.Equal(tx.Bucket(bucketNames).Get(n.key()), value)
		return nil
	})
	if err != nil || stored {
		return err
	}
	return s.update(func(tx *bolt.Tx) error { return tx.Bucket(bucketNames).Put(n.key(), value) })
}

// DeleteNames deletes DNS records. It does not write to the disk if none of them is stored.
func (s *Store) DeleteNames(names []Name) error {
	var stored [][]byte
	err := s.view(func(tx *bolt.Tx) error {
		for _, n := range names {
			if tx.Bucket(bucketNames).Get(n.key()) != nil {
				stored = append(stored, n.key())
			}
		}
		return nil
	})
	if err != nil || len(stored) == 0 {
		return err
	}
	return s.update(func(tx *bolt.Tx) error {
		for _, key := range stored {
			if err := tx.Bucket(bucketNames).Delete(key); err != nil {
				return err
			}
		}
		return nil
	})
}
