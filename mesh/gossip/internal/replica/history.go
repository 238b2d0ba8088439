package replica

import (
	"cmp"
	"iter"
	"slices"
	"sort"
)

// maxIntervals bounds the gaps in one history, and with them the cost of an insertion and the size of
// a pull. A write that would open another gap is ignored; a later pull fetches it in order.
const maxIntervals = 4096

// An interval is an inclusive range of sequence numbers.
type interval struct{ first, last uint64 }

// intervals is a set of sequence numbers. The intervals are sorted, and neither overlap nor touch.
type intervals []interval

func (s intervals) contains(first, last uint64) bool {
	i := sort.Search(len(s), func(i int) bool { return s[i].last >= last })
	return i < len(s) && s[i].first <= first
}

// touching returns the bounds of the intervals that overlap or touch a range.
func (s intervals) touching(first, last uint64) (i, j int) {
	i = sort.Search(len(s), func(i int) bool { return s[i].last+1 >= first })
	j = sort.Search(len(s), func(j int) bool { return s[j].first > last+1 })
	return i, j
}

func (s *intervals) add(first, last uint64) {
	i, j := s.touching(first, last)
	if i < j {
		first, last = min(first, (*s)[i].first), max(last, (*s)[j-1].last)
	}
	*s = slices.Replace(*s, i, j, interval{first, last})
}

// A history records which writes of one writer were seen, and which of them are live.
type history struct {
	writer Writer
	seen   intervals
	digest *uint64 // the hash of the writer's bucket, which the history keeps up to date

	// The log is sorted and compacted lazily, which keeps both adding and killing an entry cheap.
	log    []*entry
	sorted int    // log[:sorted] is in its final order
	dead   int    // entries in log that are dead
	sum    uint64 // of the hashes of the live entries

	// sums has the hashes of the first entries in the sorted part of the log, with zero for a dead entry.
	// It is extended only when a pull needs it, so that writing and fetching do not pay for it.
	sums prefixSums
}

// see marks a range as seen, and returns how many of its writes are new.
func (h *history) see(first, last uint64) (unseen uint64) {
	i, j := h.seen.touching(first, last)
	if i == j && len(h.seen) >= maxIntervals && first > 1 {
		return 0
	}

	unseen = last - first + 1
	for _, in := range h.seen[i:j] {
		unseen -= min(in.last, last) + 1 - max(in.first, first)
	}

	if unseen > 0 {
		*h.digest -= h.hashRanges(h.seen[i:j])
		h.seen.add(first, last)
		*h.digest += h.hashRanges(h.seen[i : i+1])
	}
	return unseen
}

// search returns the index of the first entry in the sorted part of the log that is not before seq.
func (h *history) search(seq uint64) int {
	return sort.Search(h.sorted, func(i int) bool { return h.log[i].seq >= seq })
}

func (h *history) add(e *entry) {
	switch n := len(h.log); {
	case h.sorted == n && (n == 0 || h.log[n-1].seq < e.seq):
		h.sorted++
	default:
		h.sorted = h.search(e.seq)
		h.sums = h.sums[:min(len(h.sums), h.sorted)]
	}

	if len(h.log) == cap(h.log) {
		h.log = slices.Grow(h.log, len(h.log)) // append would copy a long log five times
	}
	h.log = append(h.log, e)

	hash := h.hash(e.seq)
	h.sum += hash
	*h.digest += hash
}

func (h *history) kill(e *entry) {
	if e.dead {
		return
	}
	e.dead = true
	h.dead++

	hash := h.hash(e.seq)
	h.sum -= hash
	*h.digest -= hash
	if i := int(e.position); i < len(h.sums) && h.log[i] == e {
		h.sums.subtract(i, hash)
	}
}

func (h *history) sort() {
	slices.SortFunc(h.log[h.sorted:], func(a, b *entry) int { return cmp.Compare(a.seq, b.seq) })
	h.sorted = len(h.log)
}

// compact drops the dead entries once they are the majority. It must not be called during live.
func (h *history) compact() {
	if h.dead*2 <= len(h.log) {
		return
	}
	h.sort()
	h.log = slices.DeleteFunc(h.log, func(e *entry) bool { return e.dead })
	if len(h.log) < cap(h.log)/8 {
		h.log = append([]*entry(nil), h.log...)
	}
	h.sorted, h.dead = len(h.log), 0
	h.sums = nil
}

// bounds sorts the log, and returns the indexes between which it has the entries of a range.
func (h *history) bounds(first, last uint64) (i, j int) {
	h.sort()
	return h.search(first), h.search(last + 1)
}

// sumRange returns the sum of the hashes of the live entries in a range.
func (h *history) sumRange(first, last uint64) uint64 { return h.sumLog(h.bounds(first, last)) }

// sumLog returns the sum of the hashes of the live entries in log[i:j], in amortized logarithmic time. The
// log must be sorted.
func (h *history) sumLog(i, j int) uint64 {
	if j-i == len(h.log) {
		return h.sum
	}

	for len(h.sums) < j {
		e := h.log[len(h.sums)]
		e.position = uint32(len(h.sums))
		if e.dead {
			h.sums.push(0)
		} else {
			h.sums.push(h.hash(e.seq))
		}
	}
	return h.sums.before(j) - h.sums.before(i)
}

// live yields the live entries in a range, in order.
func (h *history) live(first, last uint64) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		h.sort()
		for _, e := range h.log[h.search(first):] {
			if e.seq > last || !e.dead && !yield(e) {
				return
			}
		}
	}
}

// walk yields everything that was seen in a range, in order: each live entry with its own sequence
// number, and each run of dead writes with a nil entry.
func (h *history) walk(first, last uint64) iter.Seq2[interval, *entry] {
	return func(yield func(interval, *entry) bool) {
		start := sort.Search(len(h.seen), func(i int) bool { return h.seen[i].last >= first })
		for _, in := range h.seen[start:] {
			next, end := max(in.first, first), min(in.last, last)
			if next > end {
				return
			}
			for e := range h.live(next, end) {
				if next < e.seq && !yield(interval{next, e.seq - 1}, nil) || !yield(interval{e.seq, e.seq}, e) {
					return
				}
				next = e.seq + 1
			}
			if next <= end && !yield(interval{next, end}, nil) {
				return
			}
		}
	}
}

// hash returns the hash of one write.
func (h *history) hash(seq uint64) uint64 { return mix(mix(h.writer.ID^uint64(h.writer.Owner)) + seq) }

// hashRanges returns what seen ranges contribute to the digest.
func (h *history) hashRanges(seen intervals) (sum uint64) {
	for _, in := range seen {
		sum += mix(h.hash(in.first) + in.last)
	}
	return sum
}

// mix is the finalizer of SplitMix64. Peers trust each other, so the hash need not be cryptographic.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
