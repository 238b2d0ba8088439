package dns

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/index"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// records stores the entries of a table. All entries are indexed by key and by origin, and live
// entries also by name and by address. It does no locking and does not read the clock.
type records struct {
	domain   string // lower case, with final dot
	all      map[key]*record
	origins  map[peer.Name]map[*record]struct{}
	names    map[string]*node    // by lower-case name, including the ancestors of registered names
	nested   index.Index[string] // the live names that are not directly below the domain, by first label
	addrs    map[netip.Addr][]*record
	self     peer.Name
	owners   map[string]map[*record]struct{} // the live records of this peer, by owner
	live     int                             // number of live records, not counting annotations
	own      int                             // the part of live that belongs to this peer
	hidden   int                             // number of annotations, including their tombstones
	left     map[peer.Name]bool              // origins that have left the mesh and are within Config.Hold
	stale    map[peer.Name]bool              // the origins in left whose entries grant no access; see Table.IsStale
	presence presence.Source
	changed  func(name string) // see Config.OnName

	distance func(peer.Name) time.Duration // see Config.Distance; may be nil

	sums4, sums6 map[peer.Name]runningSum // for the digests of the two IP families

	tombstones map[string]int // the number of tombstones of each lower-case name that has any

	remembered    map[peer.Name]int // the number of remembered records of each origin that has any
	allRemembered int
	touched       func(origin peer.Name) // called when an origin gains or loses a live record
}

type record struct {
	Entry
	key    key
	sum    uint64 // Entry.hash, or zero while the record is remembered; see setSum
	health Health // according to the annotations; valid while the record is live
	// remembered means that no member of the mesh has vouched for the entry in this run. Lookups use such
	// a record, but gossip ignores it, and any received version of the entry replaces it.
	remembered bool
}

// A node is a name in the DNS tree. It exists as long as the name or a descendant has a live
// record.
type node struct {
	live  []*record // sorted by address, and then in table order
	below int       // number of live records of descendants
}

func newRecords(domain string, self peer.Name) *records {
	return &records{
		domain:   domain,
		self:     self,
		all:      map[key]*record{},
		origins:  map[peer.Name]map[*record]struct{}{},
		names:    map[string]*node{},
		nested:   index.Index[string]{},
		addrs:    map[netip.Addr][]*record{},
		owners:   map[string]map[*record]struct{}{},
		left:     map[peer.Name]bool{},
		presence: (*presence.Tracker)(nil), // all peers are present
		stale:    map[peer.Name]bool{},
		changed:  func(string) {},

		sums4:      map[peer.Name]runningSum{},
		sums6:      map[peer.Name]runningSum{},
		tombstones: map[string]int{},
		remembered: map[peer.Name]int{},
		touched:    func(peer.Name) {},
	}
}

// get returns the stored entry that has the same key as e, unless it is only remembered.
func (r *records) get(e Entry) (Entry, bool) {
	if old, ok := r.all[e.key()]; ok && !old.remembered {
		return old.Entry, true
	}
	return Entry{}, false
}

// put stores e and returns the stored entry. If e replaces an entry with the same key, the name
// keeps its existing spelling, unless that entry was only remembered.
func (r *records) put(e Entry) Entry {
	if old, ok := r.get(e); ok {
		e.Hostname = old.Hostname
	}
	rec := r.store(e)
	r.setSum(rec, e.hash())
	r.setRemembered(rec, false)
	return e
}

// store adds or overwrites the record of e, and updates the indexes.
func (r *records) store(e Entry) *record {
	k := e.key()
	rec, ok := r.all[k]
	wasLive := ok && rec.Live()
	if ok {
		r.countTombstone(rec, -1)
		r.setSum(rec, 0)
		rec.Entry = e
	} else {
		rec = &record{Entry: e, key: k}
		r.add(rec)
	}
	r.countTombstone(rec, 1)

	switch {
	case e.Live() && !wasLive:
		r.index(rec)
	case !e.Live() && wasLive:
		r.unindex(rec)
	}
	return rec
}

// merge stores e unless the table already has the same or a newer version. It returns the stored
// entry, and whether the table has changed.
func (r *records) merge(e Entry) (Entry, bool) {
	if old, ok := r.get(e); ok && !e.newerThan(old) {
		return old, false
	}
	return r.put(e), true
}

func (r *records) add(rec *record) {
	r.all[rec.key] = rec
	if isAnnotation(rec.key.name) {
		r.hidden++
	}
	addTo(r.origins, rec.Origin, rec)
}

// drop deletes a record without leaving a tombstone.
func (r *records) drop(rec *record) {
	if rec.Live() {
		r.unindex(rec)
	}
	r.countTombstone(rec, -1)
	r.setSum(rec, 0)
	r.setRemembered(rec, false)
	delete(r.all, rec.key)
	if isAnnotation(rec.key.name) {
		r.hidden--
	}
	removeFrom(r.origins, rec.Origin, rec)
}

// dropOrigin drops up to limit entries of an origin, and returns how many it dropped.
func (r *records) dropOrigin(origin peer.Name, limit int) int {
	n := 0
	for rec := range r.origins[origin] {
		if n == limit {
			break
		}
		r.drop(rec)
		n++
	}
	return n
}

// setSpelling copies e.Hostname, which can differ only in case, to the stored entry with the same
// key. It reports whether the spelling has changed.
func (r *records) setSpelling(e Entry) bool {
	rec, ok := r.all[e.key()]
	if !ok || rec.Hostname == e.Hostname {
		return false
	}
	rec.Hostname = e.Hostname
	return true
}

// index adds a live record to the indexes.
func (r *records) index(rec *record) {
	r.touched(rec.Origin)
	r.addrs[rec.Addr] = insert(r.addrs[rec.Addr], rec)
	if rec.Origin == r.self {
		addTo(r.owners, rec.Owner, rec)
	}
	if isAnnotation(rec.key.name) {
		r.updateHealth(rec.key)
		return
	}

	rec.health = r.health(rec.key)
	r.live++
	if rec.Origin == r.self {
		r.own++
	}

	owner := publicName(rec.key.name)
	n := r.node(owner)
	n.live = insert(n.live, rec)
	r.setNested(owner, true)
	r.changed(owner)
	for name := range r.above(owner) {
		r.node(name).below++
	}
}

// unindex removes a record from the indexes.
func (r *records) unindex(rec *record) {
	r.touched(rec.Origin)
	r.addrs[rec.Addr] = remove(r.addrs[rec.Addr], rec)
	if len(r.addrs[rec.Addr]) == 0 {
		delete(r.addrs, rec.Addr)
	}
	if rec.Origin == r.self {
		removeFrom(r.owners, rec.Owner, rec)
	}
	if isAnnotation(rec.key.name) {
		r.updateHealth(rec.key)
		return
	}

	r.live--
	if rec.Origin == r.self {
		r.own--
	}

	owner := publicName(rec.key.name)
	n := r.names[owner]
	n.live = remove(n.live, rec)
	r.setNested(owner, len(n.live) > 0)
	r.changed(owner)
	r.dropEmpty(owner, n)
	for name := range r.above(owner) {
		n := r.names[name]
		n.below--
		r.dropEmpty(name, n)
	}
}

func (r *records) node(name string) *node {
	n, ok := r.names[name]
	if !ok {
		n = &node{}
		r.names[name] = n
	}
	return n
}

func (r *records) dropEmpty(name string, n *node) {
	if len(n.live) == 0 && n.below == 0 {
		delete(r.names, name)
	}
}

// maxDepth limits the nodes that one entry can create. The ancestors of a name get nodes only if
// the name is at most this many labels below the domain. Otherwise a single entry with a hundred
// labels would allocate a hundred nodes.
const maxDepth = 8

// above yields the ancestors of name, from its parent up to and including the domain. It yields
// nothing if name is invalid, outside the domain or deeper than maxDepth.
func (r *records) above(name string) func(yield func(string) bool) {
	return func(yield func(string) bool) {
		if !within(name, r.domain) || strings.Count(name, ".")-strings.Count(r.domain, ".") > maxDepth || checkName(name) != nil {
			return
		}
		for name != r.domain {
			name = parent(name)
			if !yield(name) {
				return
			}
		}
	}
}

func insert(s []*record, rec *record) []*record {
	i, _ := slices.BinarySearchFunc(s, rec.key, compareRecord)
	return slices.Insert(s, i, rec)
}

func remove(s []*record, rec *record) []*record {
	i, ok := slices.BinarySearchFunc(s, rec.key, compareRecord)
	if !ok {
		return s
	}
	return slices.Delete(s, i, i+1)
}

// compareRecord orders the records of a name by address, and the records of an address in table order.
func compareRecord(rec *record, k key) int {
	if order := rec.key.addr.Compare(k.addr); order != 0 {
		return order
	}
	return rec.key.compare(k)
}

// addTo adds a record to an index.
func addTo[K comparable](index map[K]map[*record]struct{}, k K, rec *record) {
	if index[k] == nil {
		index[k] = map[*record]struct{}{}
	}
	index[k][rec] = struct{}{}
}

// removeFrom removes a record from an index, and removes its key if no records remain.
func removeFrom[K comparable](index map[K]map[*record]struct{}, k K, rec *record) {
	delete(index[k], rec)
	if len(index[k]) == 0 {
		delete(index, k)
	}
}

// candidates uses the smallest suitable index to narrow the search for this peer's live records that
// match m. The result is a new slice in table order, and may also contain records that do not match.
func (r *records) candidates(m Match) []*record {
	set := r.origins[r.self]
	if m.Owner != "" {
		set = r.owners[m.Owner]
	}

	var lists [][]*record
	if m.Addr.IsValid() {
		lists = append(lists, r.addrs[m.Addr])
	}
	if m.Name != "" {
		n := r.names[m.Name]
		if n == nil {
			return nil
		}
		lists = append(lists, n.live)
	}

	smallest, size := maps.Keys(set), len(set)
	for _, list := range lists {
		if len(list) < size {
			smallest, size = slices.Values(list), len(list)
		}
	}
	return slices.SortedFunc(smallest, tableOrder)
}

func tableOrder(a, b *record) int { return a.key.compare(b.key) }

// sorted returns all entries in table order.
func (r *records) sorted() []Entry {
	recs := slices.SortedFunc(maps.Values(r.all), tableOrder)
	out := make([]Entry, len(recs))
	for i, rec := range recs {
		out[i] = rec.public()
	}
	return out
}
