package gossip

import (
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

// mapUpdate is a pending broadcast. It holds only sequence numbers and reads the entries when it is
// encoded, so a stalled connection costs constant time and memory however much is written.
type mapUpdate struct {
	m     *Map
	spans []replica.Span
}

func (u mapUpdate) Merge(other Data) Data {
	o, _ := other.(mapUpdate)
	spans := slices.Clone(u.spans)
	for _, s := range o.spans {
		spans = addSpan(spans, s)
	}
	return mapUpdate{u.m, spans}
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
