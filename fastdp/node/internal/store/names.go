package store

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// bucketNames maps Name.Key to a Name as JSON.
var bucketNames = []byte("names")

// Name is a DNS record that a client has added.
type Name struct {
	Name  string
	Owner string
	Addr  netip.Addr
	// Attached reports whether Owner was an attached container when the record was added.
	Attached bool `json:",omitempty"`
}

// containerID matches the IDs that container runtimes assign, in full or abbreviated.
var containerID = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// IsManual reports whether the record lasts until a user removes it. Any other record ends with
// its container, or with the host's address.
func (n Name) IsManual() bool {
	return !n.Attached && !containerID.MatchString(n.Owner) && overlayip.ParseOwner(n.Owner).Kind != overlayip.Host
}

// Key identifies the record.
func (n Name) Key() string {
	return fmt.Sprintf("%s %s %s", n.Addr, strings.ToLower(strings.TrimSuffix(n.Name, ".")), n.Owner)
}

// NamesFile returns the path of the file in which the DNS table saves the names of other hosts, or "" if the
// node keeps no files.
func (s *Store) NamesFile() string { return s.sibling(nodeext.NamesFile) }

// RemoveNamesFile deletes the file of NamesFile, if it exists.
func (s *Store) RemoveNamesFile() error { return os.RemoveAll(s.NamesFile()) }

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

// indexNames fills s.names.
func (s *Store) indexNames() error {
	return s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketNames).ForEach(func(key, value []byte) error {
			s.names.Store(string(key), string(value))
			return nil
		})
	})
}

// NameKeys returns the [Name.Key] of each stored DNS record, in no particular order. It does not wait for the disk.
func (s *Store) NameKeys() (keys []string) {
	if s == nil {
		return nil
	}

	s.names.Range(func(key, _ any) bool {
		keys = append(keys, key.(string))
		return true
	})
	return keys
}

// LookupName returns the stored DNS record with a [Name.Key]. It does not wait for the disk.
func (s *Store) LookupName(key string) (n Name, found bool) {
	if s == nil {
		return Name{}, false
	}

	value, found := s.names.Load(key)
	if !found || json.Unmarshal([]byte(value.(string)), &n) != nil {
		return Name{}, false
	}
	return n, true
}

// PutNames stores DNS records in one transaction. It does not touch the disk if all are stored already.
func (s *Store) PutNames(names ...Name) error {
	if s == nil {
		return nil
	}

	changed := map[string]string{}
	for _, n := range names {
		value, err := json.Marshal(n)
		if err != nil {
			return err
		}
		if old, _ := s.names.Load(n.Key()); old != string(value) {
			changed[n.Key()] = string(value)
		}
	}
	if len(changed) == 0 {
		return nil
	}

	// Bolt splits a page only when it commits, so unsorted keys would take quadratic time to insert.
	keys := slices.Sorted(maps.Keys(changed))
	err := s.update(func(tx *bolt.Tx) error {
		for _, key := range keys {
			if err := tx.Bucket(bucketNames).Put([]byte(key), []byte(changed[key])); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	for key, value := range changed {
		s.names.Store(key, value)
	}
	return nil
}

// DeleteNames deletes DNS records. It does not touch the disk if none of them is stored.
func (s *Store) DeleteNames(names []Name) error {
	if s == nil {
		return nil
	}
	var stored [][]byte
	for _, n := range names {
		if _, found := s.names.Load(n.Key()); found {
			stored = append(stored, []byte(n.Key()))
		}
	}
	if len(stored) == 0 {
		return nil
	}
	err := s.update(func(tx *bolt.Tx) error {
		for _, key := range stored {
			if err := tx.Bucket(bucketNames).Delete(key); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, key := range stored {
		s.names.Delete(string(key))
	}
	return nil
}
