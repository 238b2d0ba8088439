// Package recordtest checks an implementation of [record.Store].
package recordtest

import (
	"bytes"
	"sync"
	"testing"

	"github.com/overweave/overweave/mesh/record"
)

// TestStore checks the contract of [record.Store], apart from the behaviour after a power failure.
//
// The first call of open must return an empty store. Each later call simulates a restart: it closes
// the previous store if that is necessary, and returns a store with the same records.
func TestStore(t *testing.T, open func() record.Store) {
	s := open()
	t.Run("missing record", func(t *testing.T) { expect(t, s, record.Identity, nil) })
	t.Run("replacement", func(t *testing.T) { testReplacement(t, s) })
	t.Run("deletion", func(t *testing.T) { testDeletion(t, s) })
	t.Run("ownership", func(t *testing.T) { testOwnership(t, s) })
	t.Run("concurrency", func(t *testing.T) { testConcurrency(t, s) })
	t.Run("restart", func(t *testing.T) { testRestart(t, s, open) })
}

func save(t *testing.T, s record.Store, key record.Key, data []byte) {
	t.Helper()
	if err := s.Save(key, data); err != nil {
		t.Errorf("Save(%q): %v", key, err)
	}
}

func expect(t *testing.T, s record.Store, key record.Key, want []byte) {
	t.Helper()
	got, err := s.Load(key)
	if err != nil {
		t.Errorf("Load(%q): %v", key, err)
		return
	}

	if !bytes.Equal(got, want) || (got == nil) != (want == nil) {
		t.Errorf("Load(%q) = %.40q (nil: %t), want %.40q (nil: %t)", key, got, got == nil, want, want == nil)
	}
}

func testReplacement(t *testing.T, s record.Store) {
	large := bytes.Repeat([]byte{0, 0xff, '\n', ' '}, 256<<10) // records need not be text
	for _, data := range [][]byte{[]byte("first"), large, []byte("2")} {
		save(t, s, record.Networks, data)
		expect(t, s, record.Networks, data)
	}
}

func testDeletion(t *testing.T, s record.Store) {
	for _, empty := range [][]byte{nil, {}} {
		save(t, s, record.Restart, []byte("data"))
		for range 2 { // the second deletion finds no record
			save(t, s, record.Restart, empty)
			expect(t, s, record.Restart, nil)
		}
	}
}

func testOwnership(t *testing.T, s record.Store) {
	data := []byte("data")
	save(t, s, record.Orders, data)
	if string(data) != "data" {
		t.Errorf("Save has changed its argument to %q", data)
	}
	clear(data)
	expect(t, s, record.Orders, []byte("data"))

	loaded, _ := s.Load(record.Orders) // expect has reported an error
	clear(loaded)
	expect(t, s, record.Orders, []byte("data"))
}

func testConcurrency(t *testing.T, s record.Store) {
	var writers sync.WaitGroup
	for i := range 4 {
		writers.Go(func() {
			for round := range 5 {
				data := []byte{byte(i), byte(round)}
				save(t, s, record.RemovedNetworks(i), data)
				expect(t, s, record.RemovedNetworks(i), data)
			}
		})
	}
	writers.Wait()
}

func testRestart(t *testing.T, s record.Store, open func() record.Store) {
	keys := []record.Key{record.Devices, record.RemovedNetworks(1), record.RemovedNetworks(10), "app.unknown", "app.unknown.new"}
	for _, key := range keys {
		save(t, s, key, []byte(key))
	}
	save(t, s, record.Restart, []byte("data"))
	save(t, s, record.Restart, nil)

	s = open()
	for _, key := range keys {
		expect(t, s, key, []byte(key))
	}
	expect(t, s, record.Restart, nil)
}
