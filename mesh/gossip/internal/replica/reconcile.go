package replica

import (
	"slices"
	"time"
)

const (
	// Buckets is the number of groups into which writers are divided by ID. A digest has one hash per
	// bucket, so that a pull has to describe only the writers in buckets that differ.
	Buckets = 64
	// pageSize is the size at which an update is cut. Other channels wait at most this long for a
	// connection, which is 20 ms at 100 Mbit/s.
	pageSize = 256 << 10
	// summaryEntries is how many log entries one summary covers. It balances the size of a pull (12
	// bytes per summary) against the response to a summary that differs (up to 3 bytes per entry).
	summaryEntries = 256
	// maxSummaries is the number of summaries after which a pull leaves out further buckets.
	maxSummaries = maxRecords / 4
)

// A Digest summarizes a replica. Replicas with equal digests have the same content.
type Digest [Buckets]uint64

// Digest returns the digest of the replica, in constant time.
func (r *Replica) Digest() Digest { return r.digest }

// Flushing returns the digest that a peer sends while it waits for confirmations. That digest matches no
// replica, so every receiver sends a pull, which lists the writes that the receiver has seen.
func (d Digest) Flushing() Digest {
	for i := range d {
		if d[i] != 0 {
			d[i]++
		}
	}
	return d
}

// Pull returns the request to send to a peer that has the given digest, or nil if that peer has
// nothing to offer. If the request cannot cover all buckets, the random number selects the first.
//
// A brief pull has one summary for each range of seen writes. Its cost does not grow with the size of
// the map, but the response may list many removals that are known already.
func (r *Replica) Pull(theirs *Digest, random uint64, brief bool) *Message {
	m := &Message{Type: TypePull}
	flushing := r.digest.Flushing()
	summaries := 0
	for n := range uint64(Buckets) {
		i := (random + n) % Buckets
		if theirs[i] == 0 || theirs[i] == r.digest[i] || summaries > maxSummaries {
			continue
		}

		// A flushing peer with the same content needs only to learn which writes we have seen. The pull
		// does not request such a bucket, because the next write there would make a brief summary
		// differ, and the response would then list every removal.
		confirming := theirs[i] == flushing[i]
		if !confirming {
			m.Buckets |= 1 << i
		}

		for w, h := range r.buckets[i] {
			s := Section{w, h.summarize(brief || confirming)}
			m.Sections = append(m.Sections, s)
			summaries += len(s.Records)
		}
	}

	if m.Buckets == 0 && len(m.Sections) == 0 {
		return nil
	}
	return m
}

// summarize covers the seen writes with ranges, each with the hash of its live entries.
func (h *history) summarize(brief bool) (records []Record) {
	size := max(summaryEntries, len(h.log)/4096)
	if brief {
		size = len(h.log)
	}

	for _, in := range h.seen {
		first := in.first
		i, end := h.bounds(in.first, in.last)
		for ; end-i > size; i += size {
			next := h.log[i+size].seq
			records = append(records, Record{Kind: Summary, First: first, Last: next - 1, Hash: h.sumLog(i, i+size)})
			first = next
		}
		records = append(records, Record{Kind: Summary, First: first, Last: in.last, Hash: h.sumLog(i, end)})
	}
	return records
}

// A Handover lists the writes that no other peer is known to have seen.
type Handover map[Writer]intervals

// Handover returns all writes that were seen so far, except for the ephemeral writes of other peers,
// which their owners hold.
func (r *Replica) Handover() Handover {
	pending := Handover{}
	for _, bucket := range r.buckets {
		for w, h := range bucket {
			if w.Owner == 0 || r.isLocal(w) {
				pending[w] = slices.Clone(h.seen)
			}
		}
	}
	return pending
}

// Confirm removes the writers whose listed writes the sender of a pull has all seen.
func (pending Handover) Confirm(pull *Message) {
	for _, s := range pull.Sections {
		var seen intervals
		for _, rec := range s.Records {
			seen.add(rec.First, rec.Last)
		}
		if !slices.ContainsFunc(pending[s.Writer], func(in interval) bool { return !seen.contains(in.first, in.last) }) {
			delete(pending, s.Writer)
		}
	}
}

// Answer returns the next page for the sender of a pull. The writes that the sender has not seen come
// first. Removals follow only when all of those writes fit, so that a replaced value is not removed
// long before its replacement arrives. The page also has the flag More if writes are being held. It is
// valid until the next call of Answer.
func (r *Replica) Answer(pull *Message, now time.Time, random uint64) *Message {
	theirs := make(map[Writer][]Record, len(pull.Sections))
	for _, s := range pull.Sections {
		theirs[s.Writer] = s.Records
	}
	p := newPage(now)
	p.records = r.answered[:0]
	defer func() { r.answered = p.records }()
	type summary struct {
		history *history
		*Record
	}
	var summaries []summary
	held := false
	for i, bucket := range r.buckets {
		if pull.Buckets&(1<<i) == 0 {
			continue
		}
		for w, h := range bucket {
			if r.holds(w) {
				held = true
				continue
			}
			next, records := uint64(1), theirs[w]
			for j := range records {
				p.addRange(h, next, records[j].First-1)
				next = records[j].Last + 1
				summaries = append(summaries, summary{h, &records[j]})
			}
			if p.addRange(h, next, maxSeq); p.More {
				return p.Message
			}
		}
	}
	// A summary also differs if the sender knows of more removals than we do. Starting at a random
	// summary keeps such summaries from filling every page.
	for n := range uint64(len(summaries)) {
		s := summaries[(random%uint64(len(summaries))+n)%uint64(len(summaries))]
		if p.addRemovals(s.history, s.Record); p.More {
			break
		}
	}
	p.More = p.More || held
	return p.Message
}

// Pages returns up to limit updates with the current state of the given spans, and reports whether
// more updates would have been needed.
func (r *Replica) Pages(spans []Span, limit int, now time.Time) (pages []*Message, truncated bool) {
	p := newPage(now)
	for _, s := range spans {
		h := r.lookup(s.Writer)
		if h == nil || r.holds(s.Writer) {
			continue
		}
		for in, e := range h.walk(s.First, s.Last) {
			for !p.add(h, in, e) {
				if pages = append(pages, p.Message); len(pages) == limit {
					return pages, true
				}
				p = newPage(now)
			}
		}
	}
	if len(p.Sections) > 0 {
		pages = append(pages, p.Message)
	}
	return pages, false
}

// A page builds an update of limited size.
type page struct {
	*Message
	now     time.Time
	size    int      // estimated size of the encoding
	records []Record // of all sections
}

func newPage(now time.Time) *page { return &page{Message: &Message{Type: TypeUpdate}, now: now} }

// add appends a live entry, or a run of dead writes if e is nil. If the page is full, it sets More and
// returns false.
func (p *page) add(h *history, in interval, e *entry) bool {
	if p.size >= pageSize {
		p.More = true
		return false
	}
	rec := Record{Kind: Dead, First: in.first, Last: in.last}
	p.size += 4
	if e != nil {
		rec.Kind, rec.Key, rec.Value, rec.Time = Value, e.key, e.value, e.time
		if e.tombstone {
			rec.Kind = Tombstone
		}
		if !e.expires.IsZero() {
			rec.TTL = max(e.expires.Sub(p.now), 1)
		}
		p.size += 12 + len(e.key) + len(e.value)
	}
	n := len(p.Sections) - 1
	if n < 0 || p.Sections[n].Writer != h.writer || p.Sections[n].Span().Last >= in.first {
		p.Sections = append(p.Sections, Section{Writer: h.writer})
		p.size += 16
		n++
	}
	// The records of the last section are the tail of p.records.
	start := len(p.records) - len(p.Sections[n].Records)
	p.records = append(p.records, rec)
	p.Sections[n].Records = p.records[start:]
	return true
}

func (p *page) addRange(h *history, first, last uint64) {
	for in, e := range h.walk(first, last) {
		if !p.add(h, in, e) {
			return
		}
	}
}

// addRemovals appends the dead writes in the range of a summary, unless the summary matches.
func (p *page) addRemovals(h *history, summary *Record) {
	if h.sumRange(summary.First, summary.Last) == summary.Hash {
		return
	}
	for in, e := range h.walk(summary.First, summary.Last) {
		if e == nil && !p.add(h, in, nil) {
			return
		}
	}
}
