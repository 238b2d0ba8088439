package main

import (
	"encoding/binary"
	"encoding/gob"
	"errors"
	"io"
	"maps"
	"sync"

	"github.com/hashicorp/raft"
)

type operation byte

const (
	opPut operation = iota
	opDelete
)

// A command is one entry of the Raft log.
type command struct {
	op    operation
	key   string
	value []byte
}

// encode returns the operation, the length of the key in four bytes, the key and the value.
func (c command) encode() []byte {
	b := binary.BigEndian.AppendUint32([]byte{byte(c.op)}, uint32(len(c.key)))
	b = append(b, c.key...)
	return append(b, c.value...)
}

// decodeCommand reverses encode. It panics on a corrupt entry, because a replica that skipped the entry
// would diverge from the other replicas.
func decodeCommand(b []byte) command {
	header, body := b[:5], b[5:]
	n := binary.BigEndian.Uint32(header[1:])
	return command{op: operation(header[0]), key: string(body[:n]), value: body[n:]}
}

// A store holds the keys and values. It implements [raft.FSM].
type store struct {
	mu     sync.Mutex
	values map[string][]byte
}

func newStore() *store { return &store{values: map[string][]byte{}} }

func (s *store) get(key string) (value []byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	value, ok = s.values[key]
	return value, ok
}

// Apply executes a committed command.
func (s *store) Apply(entry *raft.Log) any {
	c := decodeCommand(entry.Data)

	s.mu.Lock()
	defer s.mu.Unlock()
	if c.op == opDelete {
		delete(s.values, c.key)
	} else {
		s.values[c.key] = c.value
	}
	return nil
}

// Snapshot returns a shallow copy, which suffices because values are never modified.
func (s *store) Snapshot() (raft.FSMSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return snapshot(maps.Clone(s.values)), nil
}

// Restore replaces the contents of the store with a snapshot.
func (s *store) Restore(r io.ReadCloser) error {
	values := snapshot{}
	if err := gob.NewDecoder(r).Decode(&values); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.values = values
	return nil
}

// A snapshot implements [raft.FSMSnapshot].
type snapshot map[string][]byte

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := gob.NewEncoder(sink).Encode(s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}
