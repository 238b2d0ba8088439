package conntrack

import (
	"errors"
	"net/netip"
	"syscall"
)

// Export returns the original tuples of the open TCP and UDP connections from and to the addresses.
// It omits translated connections, which cannot continue on another host.
func Export(addrs []netip.Addr) (open []Tuple, err error) {
	if len(addrs) == 0 {
		return nil, nil
	}
	_, err = Review(0, Request{Addrs: addrs, Judge: func(e *Entry) Action {
		if e.Original.movable() && e.Replied && !e.Closed() && !e.Dying && !e.Translated() {
			open = append(open, e.Original)
		}
		return Keep
	}})
	return open, err
}

// Import creates established entries for connections that [Export] has returned on another host,
// unless this host knows them already. It also turns off the window check of the addresses' existing
// TCP entries, which have missed packets while the addresses' owner was elsewhere.
func Import(addrs []netip.Addr, open []Tuple) error {
	if err := create(open, false); err != nil || len(addrs) == 0 {
		return err
	}
	imported := map[Tuple]bool{}
	for _, t := range open {
		imported[t] = true
	}
	// A packet that has overtaken the import may have left an entry without a reply, possibly with
	// swapped ends. The rules would take all further packets in that direction for a new connection.
	var replaced []Tuple
	_, err := Review(0, Request{Addrs: addrs, Judge: func(e *Entry) Action {
		for _, t := range []Tuple{e.Original, e.Reply} {
			if imported[t] && !e.Replied && !e.Translated() {
				replaced = append(replaced, t)
				return Delete
			}
		}
		if e.TCPState == 0 || e.Closed() {
			return Keep
		}
		return Loosen
	}})
	return errors.Join(err, create(replaced, true))
}

// movable reports whether an entry can be created from the tuple alone.
func (t Tuple) movable() bool {
	sameFamily := t.Source.Addr().Is4() == t.Destination.Addr().Is4()
	return t.valid() && sameFamily && (t.Protocol == syscall.IPPROTO_TCP || t.Protocol == syscall.IPPROTO_UDP)
}
