package targets

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/internal/format/hosttarget"
)

// The address book is stored soon after the first connection, because a new host may lose power at any time,
// and then ever more rarely. A host that joins later has this host in its own book.
const (
	firstSave = time.Second
	lastSave  = 10 * time.Minute
)

// bookRecord is the stored form of the router's address book.
type bookRecord struct {
	Book    json.RawMessage `json:",omitempty"`
	Targets []string        // the list at that time; with another list, the host may belong to another cluster

	// Addresses is only read. Release 0.8 stored the addresses of some neighbours here, and had no Book.
	Addresses []string `json:",omitempty"`
}

// HasFormerPeers reports whether a previous run has stored the address of a neighbour.
func HasFormerPeers(s *store.Store) bool {
	var last bookRecord
	s.Get(store.KeyFormerPeers, &last)
	if last.Book == nil {
		return len(last.Addresses) > 0
	}

	book, _ := addressbook.Parse(last.Book) // an invalid book has no members
	return slices.ContainsFunc(book.Members, func(m addressbook.Member) bool { return m.Neighbour && m.Addr.IsValid() })
}

// RestoreAddressBook passes the stored members to the router, which must not be running yet. Without them, a host
// that boots while its configured peers are unreachable would stay alone.
func (l *List) RestoreAddressBook() error {
	var last bookRecord
	l.store.Get(store.KeyFormerPeers, &last)
	if last.Book != nil {
		return l.Router.RestoreAddressBook(last.Book)
	}
	if len(last.Addresses) == 0 {
		return nil
	}

	book := addressbook.Book{Owner: l.Router.Self().Name, Targets: last.Targets}
	for _, text := range last.Addresses {
		addr, err := netip.ParseAddrPort(text)
		if err != nil {
			return err
		}
		book.Unnamed = append(book.Unnamed, addr)
	}
	return l.Router.RestoreAddressBook(book.Encode())
}

// KeepAddressBook stores the router's address book whenever it has changed, and once more when ctx is done.
func (l *List) KeepAddressBook(ctx context.Context, log *slog.Logger) error {
	var last bookRecord
	l.store.Get(store.KeyFormerPeers, &last)

	// The router has ignored a record with other targets. They may only be mistyped, so the record stays until
	// they have led to a peer.
	isCurrent := last.Book != nil && slices.Equal(last.Targets, hosttarget.Addresses(l.Current()))
	if !isCurrent && !l.awaitMember(ctx) {
		return nil
	}

	pause := backoff.Delay{Min: firstSave, Max: lastSave}
	for running := true; running; {
		running = backoff.Sleep(ctx, pause.Next()) == nil

		book := l.Router.AddressBook()
		if bytes.Equal(book, last.Book) {
			continue
		}

		record := bookRecord{Book: book, Targets: hosttarget.Addresses(l.Current())}
		if err := l.store.Set(store.KeyFormerPeers, record); err != nil {
			log.Warn("peer addresses not stored", "err", err)
			continue
		}
		last = record
	}
	return nil
}

// awaitMember reports whether the router has found a peer by the time that ctx is done.
func (l *List) awaitMember(ctx context.Context) bool {
	if l.Router.WaitPeers(ctx, 1) == nil {
		return true
	}

	// The first peer may have connected just before the stop.
	book, _ := addressbook.Parse(l.Router.AddressBook()) // the router has just encoded it
	return len(book.Members) > 0
}
