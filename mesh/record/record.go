// Package record defines the [Store] in which the parts of the SDK keep small records from one run
// to the next, such as the name of a peer or the list of named networks.
//
// Most programs use package mesh/state, which implements Store with files. Implement Store yourself to
// keep the records in your own database, and check the result with package recordtest.
package record

import (
	"bytes"
	"strconv"
	"sync"
)

// A Store keeps records, each of which is a byte slice under a [Key]. The content of a record is
// opaque. A Store belongs to one peer, and all parts of that peer can share it. It holds the peer's
// private key, so other users must not be able to read it.
//
// The methods must be safe for concurrent use. They may be slow, because the SDK does not call them
// where it forwards frames or handles messages. They must not call the SDK. The parts never close
// a Store, so keep it usable until their Run and Close methods have returned.
type Store interface {
	// Load returns the data of the last successful Save with the key. If the record is missing, Load
	// returns nil and no error. A record that exists but cannot be read must cause an error, or a
	// peer could start under a new name. The caller owns the result, and may modify it.
	Load(key Key) ([]byte, error)

	// Save replaces a record atomically, and returns nil only once the change would survive a power
	// failure. Empty data deletes the record, even if it is missing already. After an error, the
	// record has either its old or its new content. Save must not modify or retain data.
	Save(key Key, data []byte) error
}

// A Key names a record. It consists of up to 64 lower-case letters, digits, dots and hyphens, and
// starts with a letter.
//
// Later releases may add keys, so a Store must accept keys that it does not know. The keys that start
// with "app." are free for the records of your program.
type Key string

// The keys of the SDK. Only the named part writes each record.
const (
	Identity    Key = "identity"     // mesh.Router: the peer's name and its private identity key
	ShortID     Key = "short-id"     // mesh.Router: the peer's ID in the kernel data plane
	AddressBook Key = "address-book" // mesh.Router: the names and addresses of other members
	Restart     Key = "restart"      // mesh.Router: the neighbours and the FDB at an announced stop
	Orders      Key = "orders"       // keyring.Manager: revocations and the progress of rotations
	Networks    Key = "networks"     // network.Registry: named networks, services and routes
	Devices     Key = "devices"      // hostnet.Host: the devices that it has created

	NetworkJournal Key = "network-journal" // network.Registry: the latest changes of services, if Networks is large
)

// RemovedNetworks returns the key of the nth record in which a network.Registry archives old
// removals of networks. The numbers start at 0, and have no gaps.
func RemovedNetworks(n int) Key { return Key("removed-networks." + strconv.Itoa(n)) }

// MemStore is a [Store] in memory. It outlives the parts that use it, so a test can simulate a
// restart with it. The zero value is an empty store.
type MemStore struct {
	mu      sync.Mutex
	records map[Key][]byte
}

var _ Store = (*MemStore)(nil)

// Load implements [Store].
func (s *MemStore) Load(key Key) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Clone(s.records[key]), nil
}

// Save implements [Store].
func (s *MemStore) Save(key Key, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(data) == 0 {
		delete(s.records, key)
		return nil
	}

	if s.records == nil {
		s.records = map[Key][]byte{}
	}
	s.records[key] = bytes.Clone(data)
	return nil
}
