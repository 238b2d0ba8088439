package conntrack

import (
	"errors"
	"net/netip"
	"slices"
)

// A Request is the part that one rule set has in a [Review].
type Request struct {
	// Judge decides about a connection. It must not retain the entry.
	Judge func(*Entry) Action
	// Addrs, if not empty, restricts the review to the connections that have one of these addresses, before or
	// after NAT. The kernel can then skip many of the other connections.
	Addrs []netip.Addr
	// Ended holds the connections that the rule set has ended. The actions End and Reopen need it.
	Ended *Ended
}

// An Action is what [Review] does to a connection.
type Action int

// The actions.
const (
	Keep   Action = iota
	Delete        // delete the entry, so that the next packet starts a new connection
	Loosen        // turn off the TCP window check, as for a connection that conntrack picks up in midstream
	End           // let no packet pass in either direction, until the rules allow a packet from the client
	Reopen        // undo End
)

// Changes counts the connections that a review has changed.
type Changes struct {
	Ended int
	Total int // including Ended
}

// maxFlushed is the number of addresses up to which four flushes for each address are cheaper than one dump.
const maxFlushed = 2

// Forget deletes the entries that involve any of the addresses, which have a new owner. Firewalls
// accept the packets of known connections without further checks, and a UDP entry lasts as long as
// either end keeps sending, so the new owner would inherit the old owner's permissions. Entries with
// address translation are kept if keepNAT is set.
func Forget(addrs []netip.Addr, keepNAT bool) error {
	if len(addrs) <= maxFlushed && !keepNAT {
		addrs = slices.DeleteFunc(slices.Clone(addrs), flushAddr)
	}
	if len(addrs) == 0 {
		return nil
	}
	_, err := Review(0, Request{Addrs: addrs, Judge: func(e *Entry) Action {
		if keepNAT && e.Translated() {
			return Keep
		}
		return Delete
	}})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil // a missing kernel module must not keep containers from starting
	}
	return err
}
