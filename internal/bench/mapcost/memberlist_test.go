//go:build linux

package mapcost

import (
	"encoding/binary"
	"io"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/cursor"
)

// A store is the cheapest replicated map that a user of memberlist could write: a Go map in which the
// latest write wins, with a binary encoding. It has no sorted keys, snapshots or deletions.
type store struct {
	mu      sync.Mutex
	entries map[string]stamped
}

type stamped struct {
	value string
	time  uint64
}

func (s *store) LocalState(bool) (b []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for key, e := range s.entries {
		b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
		b = append(binary.AppendUvarint(b, uint64(len(e.value))), e.value...)
		b = binary.AppendUvarint(b, e.time)
	}
	return b
}

func (s *store) MergeRemoteState(b []byte, _ bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for r := cursor.New(b); r.Len() > 0; {
		key := string(r.Next(r.Uvarint()))
		e := stamped{string(r.Next(r.Uvarint())), r.Uvarint()}
		if e.time > s.entries[key].time {
			s.entries[key] = e
		}
	}
}

func (*store) NodeMeta(int) []byte             { return nil }
func (*store) NotifyMsg([]byte)                {}
func (*store) GetBroadcasts(int, int) [][]byte { return nil }

// startMemberlist starts a peer with memberlist's LAN defaults, which include compression.
func startMemberlist(b *testing.B, items []item, compress bool) (*memberlist.Memberlist, *store) {
	s := &store{entries: map[string]stamped{}}
	for _, it := range items {
		s.entries[it.key] = stamped{string(it.value), uint64(time.Now().UnixMicro())}
	}

	c := memberlist.DefaultLANConfig()
	c.Name = strconv.FormatUint(rand.Uint64(), 36)
	c.BindAddr, c.BindPort = "127.0.0.1", 0
	c.SecretKey = []byte(secret)
	c.EnableCompression = compress
	c.LogOutput = io.Discard
	c.Delegate = s

	list, err := memberlist.Create(c)
	require.NoError(b, err)
	return list, s
}

func benchmarkPushPull(b *testing.B, size int, compress bool) {
	source, _ := startMemberlist(b, itemsOf(size), compress)
	b.Cleanup(func() { _ = source.Shutdown() })

	measure(b, func() func() {
		joiner, s := startMemberlist(b, nil, compress)
		_, err := joiner.Join([]string{source.LocalNode().Address()})
		require.NoError(b, err)

		s.mu.Lock()
		defer s.mu.Unlock()
		require.Equal(b, size, len(s.entries))
		return func() { _ = joiner.Shutdown() }
	})
}
