package store

import (
	"bytes"
	"encoding/json"
	"fmt"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/format/boltfile"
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
	err = s.view(func(tx *bolt.Tx) error {
		data = bytes.Clone(tx.Bucket(bucketMeta).Get(keyOf(key)))
		return nil
	})
	if err != nil || data == nil {
		return nil, err
	}

	// A user cannot repair a single record, so an invalid record counts as missing if the node can
	// replace it. The peer's name has a record of its own, and does not change with the key.
	switch key {
	case record.Identity:
		if _, err := identityrecord.Parse(data); err != nil {
			return nil, nil
		}
	case record.Devices:
		if json.Unmarshal(data, new(wiring.Wiring)) != nil {
			return nil, nil
		}
	case record.ShortID: // the router ignores an invalid ID
	default:
		if !json.Valid(data) {
			return nil, fmt.Errorf("read state file %s: %w: invalid JSON", s.path, boltfile.ErrDamaged)
		}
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
