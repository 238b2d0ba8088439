package ipam

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/boltfile"
)

// Layout of the file, version 1. Numbers are big-endian.
//
//	bucket "ipam"            key "version" = 0x01
//	                         key "state"   = the allocator's state, as package wire encodes it
//	bucket "ipam.holdings"   key = address, 4 or 16 bytes
//	                         value = sequence number (8 bytes), prefix length (1 byte), owner (text)
const (
	bucketState    = "ipam"
	bucketHoldings = "ipam.holdings"
	keyVersion     = "version"
	keyState       = "state"
	layoutVersion  = 1
	holdingHeader  = 9
)

// BoltStore is a [Store] backed by a bbolt file. It is safe for concurrent use.
//
// It can also open a Weave Net 2.8 data file, so that a migrating host keeps its addresses. Load
// returns Weave Net's data until the first Commit, and that data is never modified.
type BoltStore struct {
	path string
	file *boltfile.File
}

var _ Store = (*BoltStore)(nil)

// OpenStore opens the store at path, creating the file if necessary. The directory must exist. Only
// one process can have the store open at a time. If the file is damaged, OpenStore and the store's
// methods return errors that wrap [ErrCorrupt].
func OpenStore(path string) (*BoltStore, error) {
	file, err := openDurable(path)
	if err != nil {
		return nil, err
	}
	return &BoltStore{path, file}, nil
}

func openDurable(path string) (*boltfile.File, error) {
	_, statErr := os.Stat(path)
	file, err := boltfile.Open(path)
	if err != nil {
		return nil, fmt.Errorf("ipam: open store %s: %w", path, corrupt(err))
	}
	if errors.Is(statErr, os.ErrNotExist) {
		atomicfile.SyncDir(filepath.Dir(path))
	}
	return file, nil
}

// corrupt adds ErrCorrupt to err if err reports a damaged file.
func corrupt(err error) error {
	if errors.Is(err, boltfile.ErrDamaged) {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}

// Close closes the file. It is idempotent.
func (s *BoltStore) Close() error { return s.file.Close() }

// Load implements [Store].
func (s *BoltStore) Load() (Saved, error) {
	var saved Saved
	err := s.file.View(func(tx *bolt.Tx) (err error) {
		b := tx.Bucket([]byte(bucketState))
		if b == nil {
			saved, err = loadWeave(tx)
			return err
		}
		if v := b.Get([]byte(keyVersion)); !bytes.Equal(v, []byte{layoutVersion}) {
			return fmt.Errorf("%w: layout version %x, want %x", ErrCorrupt, v, layoutVersion)
		}
		saved.State = bytes.Clone(b.Get([]byte(keyState)))
		saved.Holdings, err = loadHoldings(tx.Bucket([]byte(bucketHoldings)))
		return err
	})
	if err != nil {
		return Saved{}, fmt.Errorf("ipam: load %s: %w", s.path, corrupt(err))
	}
	return saved, nil
}

func loadHoldings(b *bolt.Bucket) ([]Holding, error) {
	if b == nil {
		return nil, fmt.Errorf("%w: no bucket %s", ErrCorrupt, bucketHoldings)
	}
	var list []numbered
	err := b.ForEach(func(k, v []byte) error {
		a, ok := netip.AddrFromSlice(k)
		if !ok || len(v) < holdingHeader {
			return fmt.Errorf("%w: holding %x = %x", ErrCorrupt, k, v)
		}
		p := netip.PrefixFrom(a, int(v[8]))
		if !p.IsValid() {
			return fmt.Errorf("%w: holding %v with prefix length %d", ErrCorrupt, a, v[8])
		}
		list = append(list, numbered{Holding{string(v[holdingHeader:]), p}, binary.BigEndian.Uint64(v)})
		return nil
	})
	return inOrder(list), err
}

// Commit implements [Store].
func (s *BoltStore) Commit(c Change) error {
	err := s.file.Update(func(tx *bolt.Tx) error {
		if c.Reset {
			for _, name := range []string{bucketState, bucketHoldings} {
				if err := tx.DeleteBucket([]byte(name)); err != nil && !errors.Is(err, bolterrors.ErrBucketNotFound) {
					return err
				}
			}
		}
		state, err := tx.CreateBucketIfNotExists([]byte(bucketState))
		if err != nil {
			return err
		}
		// bbolt rewrites the whole page of a key, and the version shares its page with the ring.
		if version := []byte{layoutVersion}; !bytes.Equal(state.Get([]byte(keyVersion)), version) {
			if err := state.Put([]byte(keyVersion), version); err != nil {
				return err
			}
		}
		if c.State != nil {
			if err := state.Put([]byte(keyState), c.State); err != nil {
				return err
			}
		}
		holdings, err := tx.CreateBucketIfNotExists([]byte(bucketHoldings))
		if err != nil {
			return err
		}
		return putHoldings(holdings, c)
	})
	if err != nil {
		return fmt.Errorf("ipam: commit to %s: %w", s.path, corrupt(err))
	}
	return nil
}

func putHoldings(b *bolt.Bucket, c Change) error {
	for _, a := range c.Delete {
		if err := b.Delete(a.AsSlice()); err != nil {
			return err
		}
	}
	for _, h := range c.Put {
		key := h.Addr.Addr().AsSlice()
		value := make([]byte, holdingHeader, holdingHeader+len(h.Owner))
		if old := b.Get(key); len(old) >= holdingHeader {
			copy(value, old[:8])
		} else {
			seq, err := b.NextSequence()
			if err != nil {
				return err
			}
			binary.BigEndian.PutUint64(value, seq)
		}
		value[8] = byte(h.Addr.Bits())
		if err := b.Put(key, append(value, h.Owner...)); err != nil {
			return err
		}
	}
	return nil
}
