package mesh

import (
	"crypto/ed25519"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/record"
)

// withRecord returns c with a new store that has one record, or no record if data is nil.
func withRecord(c Config, key record.Key, data []byte) Config {
	c.Store = new(record.MemStore)
	_ = c.Store.Save(key, data) // never fails
	return c
}

// stored returns a record of the router's store.
func (r *Router) stored(key record.Key) []byte {
	data, _ := r.cfg.Store.Load(key)
	return data
}

// addressBook returns the book that the router would store now.
func (r *Router) addressBook() []byte {
	var b addressbook.Book
	<-r.loop.Do(func() { b = r.planner.AddressBook() })
	return b.Encode()
}

// faultyStore calls a function before each write, and fails if that function fails.
type faultyStore struct {
	record.MemStore
	before func(record.Key) error
}

func (s *faultyStore) Save(key record.Key, data []byte) error {
	if err := s.before(key); err != nil {
		return err
	}
	return s.MemStore.Save(key, data)
}

var errDiskFull = errors.New("disk is full")

func mustNew(t *testing.T, c Config) *Router {
	c.Plaintext = true
	r, err := New(c)
	require.NoError(t, err)
	return r
}

func TestStoreKeepsIdentity(t *testing.T) {
	store := new(record.MemStore)
	first := mustNew(t, Config{Store: store})
	self := first.Self().Name
	require.True(t, self.IsValid())

	for _, c := range []Config{{Store: store}, {Store: store, Name: self}} {
		again := mustNew(t, c)
		require.Equal(t, self, again.Self().Name)
		require.Equal(t, first.IdentityKey(), again.IdentityKey())
	}

	// A configured key is used, but does not replace the stored key.
	_, key, _ := ed25519.GenerateKey(nil)
	require.Equal(t, key, mustNew(t, Config{Store: store, IdentityKey: key}).IdentityKey())
	require.Equal(t, first.IdentityKey(), mustNew(t, Config{Store: store}).IdentityKey())

	renamed := mustNew(t, Config{Store: store, Name: name(7)})
	require.NotEqual(t, first.IdentityKey(), renamed.IdentityKey())
	require.Equal(t, name(7), mustNew(t, Config{Store: store}).Self().Name)
}

func TestRefusedConfigStoresNothing(t *testing.T) {
	store := &faultyStore{before: func(key record.Key) error {
		t.Errorf("record %q was saved", key)
		return nil
	}}
	for _, c := range []Config{{}, {Plaintext: true, Targets: []string{"a b"}}, {Plaintext: true, Name: 1 << 50}} {
		c.Store = store
		_, err := New(c)
		require.Error(t, err)
	}
}

func TestIdentityMustBeDurable(t *testing.T) {
	for _, damaged := range []string{"{", "{}", "null", `{"name":"02:00:00:00:00:01","seed":"AAAA"}`} {
		c := withRecord(Config{Plaintext: true}, record.Identity, []byte(damaged))
		_, err := New(c)
		require.ErrorContains(t, err, "restore it from a backup")

		data, _ := c.Store.Load(record.Identity)
		require.Equal(t, damaged, string(data))
	}

	_, err := New(Config{Plaintext: true, Store: &faultyStore{before: func(record.Key) error { return errDiskFull }}})
	require.ErrorIs(t, err, errDiskFull)
}

func TestStoreKeepsChangedShortID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := meshtest.NewNetwork(time.Millisecond)
		startWithShortID(t, inMemory(net, 1), 77)
		c := inMemory(net, 2)
		c.Targets = []string{host(1).String()}
		r := startWithShortID(t, c, 77)

		id := r.Status().ShortID
		require.NotEqualValues(t, 77, id)
		require.Equal(t, id.String(), string(r.stored(record.ShortID)))
	})
}

func TestDamagedRecordsAreReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := meshtest.NewNetwork(time.Millisecond)
		start(t, inMemory(net, 1))
		c := withRecord(inMemory(net, 2), record.AddressBook, []byte("{"))
		require.NoError(t, c.Store.Save(record.ShortID, []byte("x")))
		c.Targets = []string{host(1).String()}

		r := start(t, c)
		time.Sleep(3 * time.Second)
		require.Equal(t, r.addressBook(), r.stored(record.AddressBook))
		require.Equal(t, r.Status().ShortID.String(), string(r.stored(record.ShortID)))
	})
}

// The last write follows the end of all connections, which must not show in the book.
func TestStopStoresAddressBook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCompany(t, 6)
		co.open()

		r := co.routers[3]
		before := r.addressBook()
		r.stop()
		require.JSONEq(t, string(before), string(r.stored(record.AddressBook)))
	})
}

func TestAddressBookIsRestoredBeforeRun(t *testing.T) {
	book := addressbook.Book{Owner: name(1), Members: []addressbook.Member{{Name: name(2), Addr: netip.AddrPortFrom(host(2), DefaultPort)}}}
	seed := mustNew(t, withRecord(Config{Name: name(1)}, record.AddressBook, book.Encode()))
	require.True(t, seed.planner.Rejoining())

	book.Targets = []string{host(3).String()}
	r := mustNew(t, withRecord(Config{Name: name(1)}, record.AddressBook, book.Encode()))
	require.False(t, r.planner.Rejoining())
	require.NoError(t, r.Connect(false, book.Targets...))
	require.True(t, r.planner.Rejoining())
}

func TestMistypedTargetKeepsAddressBook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSeededMesh(t, nil)
		book := s.shutDown(3)[3]

		s.configure = func(_ int, c *Config) {
			c.Targets = []string{host(9).String()}
			c.Listen = netip.AddrPort{} // or the former neighbours would connect
		}
		s.boot(3, book)
		time.Sleep(time.Hour)
		require.Equal(t, book, s.shutDown(3)[3])
	})
}

func TestRouterWorksWhileStoreStallsOrFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := meshtest.NewNetwork(time.Millisecond)
		start(t, inMemory(net, 1))

		stalled := make(chan struct{})
		var repaired atomic.Bool
		c := inMemory(net, 2)
		c.Targets = []string{host(1).String()}
		c.Store = &faultyStore{before: func(key record.Key) error {
			if key == record.Identity || repaired.Load() {
				return nil
			}
			<-stalled
			return errDiskFull
		}}

		r := start(t, c)
		time.Sleep(time.Hour)
		require.Len(t, r.Peers(), 2)
		require.Len(t, r.Status().Peers, 2)

		close(stalled)
		time.Sleep(time.Minute)
		require.Nil(t, r.stored(record.ShortID))

		repaired.Store(true)
		time.Sleep(saveRetry + time.Second)
		require.NotNil(t, r.stored(record.ShortID))
		require.Equal(t, r.addressBook(), r.stored(record.AddressBook))
	})
}
