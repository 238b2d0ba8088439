package gossip

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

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

	synchronized := m.first.settled() && !m.replica.Holding()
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
	urgency *urgency // nil if the writes are urgent
}

var _ DeferrableData = mapUpdate{}

// CanWait implements [DeferrableData].
func (u mapUpdate) CanWait() bool { return u.urgency != nil && u.urgency.canWait(u.m) }

func (u mapUpdate) Merge(other Data) Data {
	o, _ := other.(mapUpdate)
	spans := slices.Clone(u.spans)
	for _, s := range o.spans {
		spans = addSpan(spans, s)
	}

	// The bus asks about the data for a leaf before it merges that data. Other data need not be examined.
	merged := mapUpdate{m: u.m, spans: spans}
	if u.urgency.knownRoutine() && o.urgency.knownRoutine() {
		merged.urgency = u.urgency
	}
	return merged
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
