package conntrack

import (
	"errors"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ExpireDeadline has the effect of a pause that is longer than the timeout of the previous lookup.
func (f *Finder) ExpireDeadline() error { return f.conn.SetDeadline(time.Unix(1, 0)) }

// HoldDumps makes the requests for the calling thread's namespace wait, as if a dump were running. joined returns the
// number of addresses in the waiting requests. release pretends that the table has a size, and starts their dump.
func HoldDumps() (joined func() int, release func(entries int)) {
	id, _ := identify(0)
	readers.Lock()
	defer readers.Unlock()
	readers.next[id] = nil
	joined = func() int {
		readers.Lock()
		defer readers.Unlock()
		if d := readers.next[id]; d != nil {
			return len(d.addrs)
		}
		return 0
	}
	return joined, func(entries int) {
		readers.Lock()
		readers.next[id].entries = entries
		readers.Unlock()
		serve(id)
	}
}

// Transferred returns the number of entries that the kernel sends for some addresses if the table has a size.
func Transferred(addrs []netip.Addr, entries int) (n int, err error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	for _, q := range queriesFor(addrs, entries) {
		err = errors.Join(err, read(conn, q.request(), reuse(make([]byte, pageSize)), func(page []Entry) error {
			n += len(page)
			return nil
		}))
	}
	return n, err
}

// WithoutSets makes e behave as on a kernel before 5.4.
func (e *Ended) WithoutSets() { e.hasSets = func() bool { return false } }
