// Package store manages a node's files: the state file, which holds the peer name, the attachments and
// small JSON records, and the files of the address allocators.
package store

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/base/syncmap"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	bucketMeta        = []byte("meta")
	bucketAttachments = []byte("attachments") // ID -> attachmentRecord as JSON
	keyName           = []byte("peername")    // text
	keyShortID        = []byte("shortid")     // decimal text
)

// The keys of the node's own JSON records. Programs store their records under other keys of the same bucket,
// so a further key must start with reservedPrefix.
const (
	KeyExposures    = "exposures"
	KeyExposures6   = "exposures6" // like KeyExposures, for IPv6
	KeyFormerPeers  = "peers"
	KeyMachine      = "machine"
	KeyNetworks     = "networks"
	KeyRoutes       = "gatewayRoutes"
	KeyTargets      = "targets"
	KeyRestrictions = reservedPrefix + "restrictions"
	KeyAnswers      = reservedPrefix + "answers"
	KeyOpenAnswers  = reservedPrefix + "open-answers" // like KeyAnswers, for the workloads without allow-to
	KeyDHCP         = reservedPrefix + "dhcp"
	KeyHosts        = reservedPrefix + "hosts"
	KeyInformed     = reservedPrefix + "informed" // the host has received the records of its cluster
	KeyManualNames  = reservedPrefix + "manual-names"
	KeyRestart      = reservedPrefix + "restart"
	KeySettings     = reservedPrefix + "settings"
	keyIdentity     = "identity-key"
	keyWiring       = "wiring"

	reservedPrefix = "node."
)

// IsReserved reports whether a key belongs to the node, or may do so in a later release.
func IsReserved(key string) bool {
	switch key {
	case "", KeyExposures, KeyExposures6, KeyFormerPeers, KeyMachine, KeyNetworks, KeyRoutes, KeyTargets, keyIdentity, keyWiring, string(keyName), string(keyShortID):
		return true
	}
	return strings.HasPrefix(key, reservedPrefix) && !strings.Contains(key, "/")
}

// Store is the state file. A nil *Store stores nothing and finds nothing. It is safe for concurrent use.
type Store struct {
	path     string
	db       *boltfile.File
	disk     disk
	failed   chan struct{} // tells Run that a write has failed
	deferred deferred
	names    syncmap.Map // the contents of bucketNames, because even a read waits for a stalled write
}

// ErrInUse is wrapped by the error of Open if another process has opened the state file.
var ErrInUse = errors.New("in use")

// Open opens or creates the state file. It returns nil if the prefix is empty.
func Open(p nodeext.Prefix) (*Store, error) {
	if p == "" {
		return nil, nil
	}
	path, err := p.File(nodeext.StateFile)
	if err != nil {
		return nil, err
	}
	db, err := boltfile.Open(path)
	if errors.Is(err, boltfile.ErrInUse) {
		return nil, fmt.Errorf("%s is %w", path, ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("open state file %s: %w", path, err)
	}
	err = db.Update(createBuckets)
	if err != nil {
		_ = db.Close()
		return nil, fmt.Errorf("write state file %s: %w", path, err)
	}
	s := &Store{
		names: new(sync.Map),
		path:  path, db: db, disk: disk{writes: map[*time.Time]bool{}}, failed: make(chan struct{}, 1),
		deferred: deferred{wake: make(chan struct{}, 1), records: map[location]*deferredRecord{}},
	}
	if err := s.indexNames(); err != nil {
		_ = db.Close()
		return nil, fmt.Errorf("read state file %s: %w", path, err)
	}
	return s, nil
}

func createBuckets(tx *bolt.Tx) error {
	for _, name := range [][]byte{bucketMeta, bucketAttachments, bucketNames, bucketMovables, bucketParkedAnswers} {
		if _, err := tx.CreateBucketIfNotExists(name); err != nil {
			return err
		}
	}
	return nil
}

// Close stores the deferred records if the disk permits it, and closes the file.
func (s *Store) Close() error {
	if s == nil {
		return nil
	}
	_ = s.Flush() // Trouble has reported a disk that fails
	return s.db.Close()
}

// view runs fn in a read-only transaction. A nil Store does not call fn.
func (s *Store) view(fn func(*bolt.Tx) error) error {
	if s == nil {
		return nil
	}
	return s.db.View(fn)
}

// update is like view for a transaction that writes.
func (s *Store) update(fn func(*bolt.Tx) error) error {
	if s == nil {
		return nil
	}
	return s.write(func() error { return s.db.Update(fn) })
}

// text returns a value of bucketMeta, or "" if it is missing or cannot be read.
func (s *Store) text(key []byte) (value string) {
	_ = s.view(func(tx *bolt.Tx) error {
		value = string(tx.Bucket(bucketMeta).Get(key))
		return nil
	})
	return value
}

// put stores a value in bucketMeta. It does not write to the disk if the value is unchanged.
func (s *Store) put(key []byte, value string) error {
	if s.text(key) == value {
		return nil
	}
	return s.update(func(tx *bolt.Tx) error { return tx.Bucket(bucketMeta).Put(key, []byte(value)) })
}

// Name returns the peer name of the previous run, or zero.
func (s *Store) Name() (n peer.Name) {
	_ = n.UnmarshalText([]byte(s.text(keyName))) // an invalid name counts as missing
	return n
}

// SetName stores the peer name.
func (s *Store) SetName(n peer.Name) error { return s.put(keyName, n.String()) }

// StartOver gives the peer a new name, and deletes the short ID, the attachments, the DNS
// records and the routes of the old peer. Call [Store.SetAside] first.
func (s *Store) StartOver(name peer.Name) error {
	if s == nil {
		return nil
	}
	s.names.Clear()
	return s.update(func(tx *bolt.Tx) error {
		for at := range s.deferred.snapshot() {
			s.deferred.cancel(tx, bucketAttachments, at.key)
		}
		meta := tx.Bucket(bucketMeta)
		return errors.Join(meta.Put(keyName, []byte(name.String())), meta.Delete(keyShortID),
			meta.Delete([]byte(KeyManualNames)), meta.Delete([]byte(KeyRoutes)),
			tx.DeleteBucket(bucketAttachments), tx.DeleteBucket(bucketNames), createBuckets(tx))
	})
}

// ShortID returns the short ID of the previous run, or zero.
func (s *Store) ShortID() (id peer.ShortID) {
	id, _ = peer.ParseShortID(s.text(keyShortID)) // an invalid ID counts as missing
	return id
}

// Wiring returns the devices and rules that previous runs have created on this host.
func (s *Store) Wiring() (w wiring.Wiring) {
	s.Get(keyWiring, &w)
	return w
}

// SetWiring replaces that list.
func (s *Store) SetWiring(w wiring.Wiring) error { return s.Set(keyWiring, w) }

// ForgetDevices clears the stored wiring.
func (s *Store) ForgetDevices() error { return s.SetWiring(wiring.Wiring{}) }

// Get decodes the JSON record with the given key into v, and reports whether the record exists.
// An invalid record counts as missing.
func (s *Store) Get(key string, v any) bool {
	found, err := s.Lookup(key, v)
	return found && err == nil
}

// Lookup is like Get, but returns an error for an invalid record.
func (s *Store) Lookup(key string, v any) (found bool, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		value := tx.Bucket(bucketMeta).Get([]byte(key))
		found = value != nil
		if !found {
			return nil
		}
		return json.Unmarshal(value, v)
	})
	return found, err
}

// Set stores v as a JSON record.
func (s *Store) Set(key string, v any) error {
	value, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.update(func(tx *bolt.Tx) error { return tx.Bucket(bucketMeta).Put([]byte(key), value) })
}
