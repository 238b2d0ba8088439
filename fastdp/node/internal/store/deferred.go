package store

import (
	"encoding/json"
	"maps"
	"sync"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/internal/engine/chans"
)

// deferred holds the records that have taken effect but are not on the disk yet. Forwarding rules depend on such
// records, and must not wait for the disk.
type deferred struct {
	wake chan struct{}

	mu      sync.Mutex
	records map[location]*[]byte // a new pointer for each change
}

// A location is the place of a record in the state file.
type location struct{ bucket, key string }

func (d *deferred) put(bucket []byte, key string, v any) {
	value, _ := json.Marshal(v) // the node's own records are plain values
	d.mu.Lock()
	defer d.mu.Unlock()
	d.records[location{string(bucket), key}] = &value
	chans.Wake(d.wake)
}

// cancel drops a record that a direct write is about to replace.
func (d *deferred) cancel(bucket []byte, key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.records, location{string(bucket), key})
}

func (d *deferred) snapshot() map[location]*[]byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.records)
}

// forget drops the records that have been stored, unless they have changed again.
func (d *deferred) forget(stored map[location]*[]byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.records, func(at location, value *[]byte) bool { return stored[at] == value })
}

// SetLater is like [Store.Set], but returns at once. Run stores the record, and retries until it succeeds. Do not
// call Set for the key afterwards, because Set does not replace a deferred record.
func (s *Store) SetLater(key string, v any) {
	if s != nil {
		s.deferred.put(bucketMeta, key, v)
	}
}

// PutAttachmentLater is like [Store.SetLater] for an attachment. PutAttachments and DeleteAttachment do replace the
// deferred record.
func (s *Store) PutAttachmentLater(a Attachment) {
	if s != nil {
		s.deferred.put(bucketAttachments, a.ID, recordOf(a))
	}
}

// Flush stores all deferred records in one transaction.
func (s *Store) Flush() error {
	if s == nil || len(s.deferred.snapshot()) == 0 {
		return nil
	}
	var records map[location]*[]byte
	err := s.update(func(tx *bolt.Tx) error {
		records = s.deferred.snapshot() // within the transaction, so that it cannot undo a later write
		for at, value := range records {
			if err := tx.Bucket([]byte(at.bucket)).Put([]byte(at.key), *value); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		s.deferred.forget(records)
	}
	return err
}
