package store

import (
	"bytes"
	"encoding/json"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/internal/format/identityrecord"
	"github.com/overweave/overweave/mesh/record"
)

// keyOf returns the key in bucketMeta for a record of the SDK. The records that are older than package
// record keep their keys, so that earlier releases find them.
func keyOf(key record.Key) []byte {
	switch key {
	case record.Identity:
		return []byte(keyIdentity)
	case record.ShortID:
		return keyShortID
	case record.Networks:
		return []byte(KeyNetworks)
	case record.Devices:
		return []byte(keyWiring)
	}
	return []byte(reservedPrefix + key)
}

// Load implements [record.Store] for the records that the state file holds in the form of the SDK. The address book
// and the restart state have wrappers, which the node adds.
func (s *Store) Load(key record.Key) (data []byte, err error) {
	// An invalid list of devices counts as missing, because a user cannot repair a single record.
	if key == record.Devices {
		return json.Marshal(s.Wiring())
	}

	err = s.view(func(tx *bolt.Tx) error {
		data = bytes.Clone(tx.Bucket(bucketMeta).Get(keyOf(key)))
		return nil
	})
	if err != nil || key != record.Identity {
		return data, err
	}

	// So does an invalid key. The peer's name has a record of its own, and does not change.
	if _, err := identityrecord.Parse(data); err != nil {
		return nil, nil
	}
	return data, nil
}

// Save implements [record.Store]; see [Store.Load].
func (s *Store) Save(key record.Key, data []byte) error {
	return s.update(func(tx *bolt.Tx) error {
		if len(data) == 0 {
			return tx.Bucket(bucketMeta).Delete(keyOf(key))
		}
		return tx.Bucket(bucketMeta).Put(keyOf(key), data)
	})
}
