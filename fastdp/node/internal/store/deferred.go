package store

import (
	"encoding/json"
	"maps"
	"sync"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/chans"
)

// deferred holds the records that have taken effect but are not on the disk yet. Forwarding rules depend on such
// records, and must not wait for the disk.
type deferred struct {
	wake chan struct{}

	mu      sync.Mutex
	records map[location]*deferredRecord // a new pointer for each change
}

type deferredRecord struct {
	value []byte // nil for a deletion
	// replacedIn is the latest transaction in which a direct write has replaced the record. Only write
	// transactions use it, and they do not overlap.
	replacedIn *bolt.Tx
}

func (r *deferredRecord) write(b *bolt.Bucket, key []byte) error {
	if r.value == nil {
		return b.Delete(key)
	}
	return b.Put(key, r.value)
}

// A location is the place of a record in the state file.
type location struct{ bucket, key string }

func (d *deferred) put(bucket []byte, key string, v any) {
	value, _ := json.Marshal(v) // the node's own records are plain values
	d.set(bucket, key, value)
}

func (d *deferred) set(bucket []byte, key string, value []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.records[location{string(bucket), key}] = &deferredRecord{value: value}
	chans.Wake(d.wake)
}

// cancel drops a record that a direct write replaces in tx. If tx fails, the record still has to be stored.
func (d *deferred) cancel(tx *bolt.Tx, bucket []byte, key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	at := location{string(bucket), key}
	if r := d.records[at]; r != nil {
		r.replacedIn = tx
		tx.OnCommit(func() { d.forget(at, r) })
	}
}

// write puts the records into tx. Concurrent writes share a transaction, so it skips the records that tx has replaced.
func (d *deferred) write(tx *bolt.Tx) error {
	for at, r := range d.snapshot() {
		if r.replacedIn == tx {
			continue
		}
		if err := r.write(tx.Bucket([]byte(at.bucket)), []byte(at.key)); err != nil {
			return err
		}
		tx.OnCommit(func() { d.forget(at, r) })
	}
	return nil
}

func (d *deferred) snapshot() map[location]*deferredRecord {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.records)
}

// forget drops a record that has been stored or replaced, unless it has changed again.
func (d *deferred) forget(at location, r *deferredRecord) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.records[at] == r {
		delete(d.records, at)
	}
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
func (s *Store) PutAttachmentLater(a workload.Record) {
	if s != nil {
		s.deferred.put(bucketAttachments, a.ID, recordOf(a))
	}
}

// DeleteAttachmentLater is like PutAttachmentLater for a deletion.
func (s *Store) DeleteAttachmentLater(id string) {
	if s != nil {
		s.deferred.set(bucketAttachments, id, nil)
	}
}

// Flush stores all deferred records in one transaction.
func (s *Store) Flush() error {
	if s == nil || len(s.deferred.snapshot()) == 0 {
		return nil
	}
	return s.update(s.deferred.write)
}
