package conntrack

import (
	"fmt"
	"slices"
	"sync"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A Finder looks up single entries in one network namespace. It is safe for concurrent use.
type Finder struct {
	mu   sync.Mutex
	conn *netlink.Conn
	buf  [1024]byte // an entry with all of its attributes has about 400 bytes
}

// OpenFinder returns a Finder. netNS is as in [Dump].
func OpenFinder(netNS int) (*Finder, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: netNS})
	if err != nil {
		return nil, fmt.Errorf("look up conntrack entries: %w", err)
	}
	return &Finder{conn: conn}, nil
}

// Original returns the tuple that a TCP or UDP connection had before NAT, given its reply tuple.
func (f *Finder) Original(reply Tuple) (original Tuple, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	query := request(messageGet, 0, slices.Concat(header(reply.Source.Addr()), reply.encode(attrReply)))
	err = read(f.conn, query, reuse(f.buf[:]), func(found []Entry) error {
		if len(found) == 0 {
			return unix.ENOENT
		}
		original = found[0].Original
		return nil
	})
	if err != nil {
		return original, fmt.Errorf("look up the conntrack entry of %s: %w", reply.Destination, err)
	}
	return original, nil
}

// Close closes the socket.
func (f *Finder) Close() error { return f.conn.Close() }
