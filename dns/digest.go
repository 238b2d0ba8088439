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

// A runningSum adds up the hashes of the entries that one origin has in one IP family. A tombstone leaves
// the digest when it expires, which is before the table drops it, so tombstones are summed by their time.
type runningSum struct {
	live       uint64
	tombstones map[int64]uint64 // by Entry.Tombstone
}

// at returns the sum without the expired tombstones. now is in Unix seconds.
func (s runningSum) at(now int64) uint64 {
	sum := s.live
	for removed, part := range s.tombstones {
		if !expired(Entry{Tombstone: removed}, now) {
			sum += part
		}
	}
	return sum
}

// sumsOf returns the running sums of one IP family, by origin.
func (r *records) sumsOf(v6 bool) map[peer.Name]runningSum {
	if v6 {
		return r.sums6
	}
	return r.sums4
}

// setSum sets rec.sum, and updates the running sum of the record's origin. The sum must be set to zero
// before the record changes or is dropped.
func (r *records) setSum(rec *record, sum uint64) {
	change := sum - rec.sum
	if change == 0 {
		return
	}
	rec.sum = sum

	sums := r.sumsOf(rec.Addr.Is6())
	s := sums[rec.Origin]
	switch {
	case rec.Live():
		s.live += change
	case s.tombstones == nil:
		s.tombstones = map[int64]uint64{rec.Tombstone: change}
	case s.tombstones[rec.Tombstone]+change == 0:
		delete(s.tombstones, rec.Tombstone)
	default:
		s.tombstones[rec.Tombstone] += change
	}

	if len(s.tombstones) == 0 {
		s.tombstones = nil // a map never shrinks, and scanning it takes as long as when it was full
	}
	if s.live == 0 && s.tombstones == nil {
		delete(sums, rec.Origin)
	} else {
		sums[rec.Origin] = s
	}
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
	for origin, running := range s.t.recs.sumsOf(s.v6) {
		if sum := running.at(now.Unix()); sum != 0 {
			sums[origin] = sum
		}
	}
	s.t.mu.RUnlock()
	return sums.encode()
}

// total adds up the hashes of all entries in the state. The caller holds the table's lock.
func (s *state) total(now int64) (sum uint64) {
	for _, running := range s.t.recs.sumsOf(s.v6) {
		sum += running.at(now)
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
	for origin, running := range s.t.recs.sumsOf(s.v6) {
		if running.at(now) == theirs[origin] {
			continue
		}
		for rec := range s.t.recs.origins[origin] {
			if s.has(rec, now) {
				entries = append(entries, rec.Entry)
			}
		}
	}
	s.t.mu.RUnlock()
	return newDelta(now, entries), nil
}
