package dns

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Section 9.5 of docs/protocol/weavenet-dns.md specifies the digest.
const (
	digestFormat = 1
	digestItem   = peer.NameSize + 8 // bytes for each origin
)

// hash returns the entry's contribution to the digest of its origin. It ignores the case of the
// name, because peers may store different spellings.
func (e Entry) hash() uint64 {
	addr := e.Addr.As16()
	b := append(make([]byte, 0, 256), addr[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Version))
	b = binary.BigEndian.AppendUint64(b, uint64(e.Tombstone))
	b = append(append(b, byte(len(e.Hostname))), lower(e.Hostname)...)
	sum := sha256.Sum256(append(b, e.Owner...))
	return binary.BigEndian.Uint64(sum[:])
}

// originSums holds the sum of the hashes of each origin's entries.
type originSums map[peer.Name]uint64

func (s originSums) encode() []byte {
	b := append(make([]byte, 0, 1+len(s)*digestItem), digestFormat)
	for _, origin := range slices.Sorted(maps.Keys(s)) {
		b = binary.BigEndian.AppendUint64(origin.AppendBytes(b), s[origin])
	}
	return b
}

// decodeDigest is the inverse of originSums.encode. It treats a digest in an unknown format as
// empty, so that Diff returns all entries.
func decodeDigest(b []byte) (originSums, error) {
	r := cursor.New(b)
	if r.Byte() != digestFormat {
		return nil, nil
	}
	if r.Len()%digestItem != 0 {
		return nil, fmt.Errorf("%w: digest of %d bytes", errMalformed, len(b))
	}
	s := make(originSums, r.Len()/digestItem)
	for r.Len() > 0 {
		origin := peer.Name(r.BigEndian(peer.NameSize))
		s[origin] = r.BigEndian(8)
	}
	return s, nil
}

var _ gossip.DigestData = (*state)(nil)

// Digest implements [gossip.DigestData]. It returns nil until the first gossip has arrived, which
// makes a neighbour send its complete table. A restarted peer needs that table to learn how its
// previous run spelled its names, because hashes ignore case.
func (s *state) Digest() []byte {
	if !s.heard.Load() {
		return nil
	}
	now := s.t.cfg.Now()
	// Pending entries count too. Otherwise a peer that is still learning who the members are would fetch
	// those entries again from every neighbour.
	sums := originSums{}
	s.t.pending.each(now, func(e *Entry) {
		if s.includes(e, now.Unix()) {
			sums[e.Origin] += e.hash()
		}
	})
	s.t.mu.RLock()
	for origin := range s.t.recs.origins {
		if sum := s.sum(origin, now.Unix()); sum != 0 {
			sums[origin] = sum
		}
	}
	s.t.mu.RUnlock()
	return sums.encode()
}

// sum adds up the hashes of an origin's entries. The caller holds the table's lock.
func (s *state) sum(origin peer.Name, now int64) (sum uint64) {
	for rec := range s.t.recs.origins[origin] {
		if s.has(rec, now) {
			sum += rec.sum
		}
	}
	return sum
}

// Diff implements [gossip.DigestData]. It returns all entries of the origins whose sums differ.
func (s *state) Diff(digest []byte) (gossip.Data, error) {
	theirs, err := decodeDigest(digest)
	if err != nil {
		s.t.counts.malformed.Add(1)
		return nil, err
	}
	var entries []Entry
	now := s.t.cfg.Now().Unix()
	s.t.mu.RLock()
	for origin, recs := range s.t.recs.origins {
		if s.sum(origin, now) == theirs[origin] {
			continue
		}
		for rec := range recs {
			if s.has(rec, now) {
				entries = append(entries, rec.Entry)
			}
		}
	}
	s.t.mu.RUnlock()
	return newDelta(now, entries), nil
}
