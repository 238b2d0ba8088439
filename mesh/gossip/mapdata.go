package gossip

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/internal/link/optional"
	"github.com/overweave/overweave/mesh/gossip/internal/replica"
)

// mapDigest is the digest of a Map at the time of encoding.
type mapDigest struct{ m *Map }

func (d mapDigest) Merge(Data) Data { return d }

func (d mapDigest) Encode() [][]byte {
	d.m.mu.Lock()
	defer d.m.mu.Unlock()
	return [][]byte{d.m.digestMessage().Encode()}
}

// mapState is the result of State. The map's own digest has up to 512 bytes, so the bus compares hashes of
// that digest first, and sends the digest only to a neighbour whose map differs.
type mapState struct{ mapDigest }

// Digest is empty while the map needs to hear from its neighbours even if they have the same content.
func (s mapState) Digest() []byte {
	m := s.m
	m.mu.Lock()
	defer m.mu.Unlock()

	synchronized := chans.IsClosed(m.first.done) && !m.replica.Holding()
	if !synchronized || len(m.flushes) > 0 || m.run.Check() != nil {
		return nil
	}

	buckets := make([]byte, 0, 8*replica.Buckets)
	for _, hash := range m.replica.Digest() {
		buckets = binary.BigEndian.AppendUint64(buckets, hash)
	}
	sum := sha256.Sum256(buckets)
	return sum[:hashSize]
}

func (s mapState) Diff(digest []byte) (Data, error) { return unlessEqual(s, digest), nil }

// mapUpdate is a pending broadcast. It holds only sequence numbers and reads the entries when it is
// encoded, so a stalled connection costs constant time and memory however much is written.
type mapUpdate struct {
	m       *Map
	spans   []replica.Span
	canWait bool
}

// CanWait implements [optional.DeferrableData].
func (u mapUpdate) CanWait() bool { return u.canWait }

func (u mapUpdate) Merge(other Data) Data {
	o, _ := other.(mapUpdate)
	spans := slices.Clone(u.spans)
	for _, s := range o.spans {
		spans = addSpan(spans, s)
	}
	return mapUpdate{m: u.m, spans: spans, canWait: u.canWait && o.canWait}
}

// maxSpans bounds a pending broadcast. A peer has two writers, or four around a restart.
const maxSpans = 8

// addSpan widens the span that has the same writer as s, or appends s.
func addSpan(spans []replica.Span, s replica.Span) []replica.Span {
	for i := range spans {
		if have := &spans[i]; have.Writer == s.Writer {
			have.First, have.Last = min(have.First, s.First), max(have.Last, s.Last)
			return spans
		}
	}
	return append(spans[max(len(spans)+1-maxSpans, 0):], s)
}

func (u mapUpdate) Encode() (messages [][]byte) {
	u.m.mu.Lock()
	pages, truncated := u.m.replica.Pages(u.spans, broadcastPages, time.Now())
	u.m.repair.announce = u.m.repair.announce || truncated
	u.m.mu.Unlock()
	for _, p := range pages {
		messages = append(messages, p.Encode())
	}
	return messages
}

// isRoutine reports whether a write that has not been applied yet can wait. The caller holds mu.
func (m *Map) isRoutine(r *replica.Record) bool {
	// A map that has not synchronized cannot tell a new key from a replaced value.
	if !optional.HasRoutine(m) || r.Kind != replica.Value || !chans.IsClosed(m.first.done) {
		return false
	}

	change := optional.Change{Key: r.Key, Value: r.Value}
	change.Old, change.Replaces = m.replica.Get(r.Key)

	// A pull may have overtaken the broadcast. The value that the write has replaced is then unknown.
	if change.Replaces && change.Old == change.Value {
		return false
	}
	return optional.IsRoutine(m, change)
}

// areRoutine is like isRoutine for all writes of a broadcast.
func (m *Map) areRoutine(sections []replica.Section) bool {
	for _, s := range sections {
		for i := range s.Records {
			if !m.isRoutine(&s.Records[i]) {
				return false
			}
		}
	}
	return true
}
