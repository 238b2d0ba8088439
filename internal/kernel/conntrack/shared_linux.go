package conntrack

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// This file lets the requests for one namespace share a dump.

// readers has an entry for each namespace whose table is being read. The value is the dump that starts next, or nil.
// The map belongs to the process, because the table belongs to the namespace: the rule sets that share a table do not
// know each other. The map is empty while no review runs.
var readers = struct {
	sync.Mutex
	next map[namespaceID]*dump
}{next: map[namespaceID]*dump{}}

type namespaceID struct{ device, inode uint64 }

func identify(netNS int) (namespaceID, error) {
	var stat unix.Stat_t
	var err error
	if netNS == 0 {
		err = unix.Stat("/proc/thread-self/ns/net", &stat)
	} else {
		err = unix.Fstat(netNS, &stat)
	}
	return namespaceID{uint64(stat.Dev), uint64(stat.Ino)}, err
}

// A dump is one reading of a table. Requests can join it until it starts.
type dump struct {
	conn    *netlink.Conn
	entries int          // in the table; 0 if unknown
	addrs   []netip.Addr // that the requests are restricted to
	all     bool         // a request is not restricted
	last    *page        // the page that is filled next
}

// A page is an element of a linked list, which each request follows at its own pace. The dump never waits for a
// request, and the garbage collector frees the pages that all requests have passed.
type page struct {
	filled  chan struct{} // closed when the other fields are set
	entries []Entry
	next    *page // nil at the end of the dump
	err     error // at the end of the dump
}

func newPage() *page { return &page{filled: make(chan struct{})} }

// readShared passes the entries of a dump that starts after the call to f. If addrs is not empty, entries without
// any of these addresses may be left out.
func readShared(netNS int, addrs []netip.Addr, f func(*Entry)) error {
	p, err := join(netNS, addrs)
	if err != nil {
		return dumpError(err)
	}
	var e Entry // a copy, because f may change it
	for ; ; p = p.next {
		<-p.filled
		for _, e = range p.entries {
			f(&e)
		}
		if p.next == nil {
			return dumpError(p.err)
		}
	}
}

// join returns the first page of the namespace's next dump.
func join(netNS int, addrs []netip.Addr) (*page, error) {
	id, err := identify(netNS)
	if err != nil {
		return nil, fmt.Errorf("identify the network namespace: %w", err)
	}
	var entries int
	if netNS == 0 && len(addrs) > 0 {
		entries, _ = Usage()
	}
	readers.Lock()
	defer readers.Unlock()
	d, running := readers.next[id]
	if d == nil {
		conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: netNS})
		if err != nil {
			return nil, err
		}
		d = &dump{conn: conn, entries: entries, last: newPage()}
		readers.next[id] = d
	}
	d.addrs = append(d.addrs, addrs...)
	d.all = d.all || len(addrs) == 0
	if !running {
		go serve(id)
	}
	return d.last, nil
}

// serve runs the dumps of a namespace until no request is waiting.
func serve(id namespaceID) {
	for d := take(id); d != nil; d = take(id) {
		d.run()
	}
}

// take returns the dump that is due, which no further request can join.
func take(id namespaceID) *dump {
	readers.Lock()
	defer readers.Unlock()
	d := readers.next[id]
	if d == nil {
		delete(readers.next, id)
	} else {
		readers.next[id] = nil
	}
	return d
}

func (d *dump) run() {
	queries := []query{{}}
	if !d.all {
		queries = queriesFor(d.addrs, d.entries)
	}
	d.last.err = d.read(queries)
	_ = d.conn.Close()
	close(d.last.filled)
}

func (d *dump) read(queries []query) error {
	newBuffer := func() []byte { return make([]byte, pageSize) }
	for i, q := range queries {
		// An entry can match several queries, and kernels before 5.8 ignore filters.
		isRepeat := func(e Entry) bool {
			return slices.IndexFunc(queries, func(q query) bool { return q.matches(&e) }) != i
		}
		err := read(d.conn, q.request(), newBuffer, func(entries []Entry) error {
			p := d.last
			d.last = newPage()
			p.entries, p.next = slices.DeleteFunc(slices.Clone(entries), isRepeat), d.last
			close(p.filled)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
