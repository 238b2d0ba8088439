package targets

import (
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/format/addressbook"
	"github.com/overweave/overweave/internal/format/hosttarget"
	"github.com/overweave/overweave/mesh/peer"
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

// LoadAddressBook returns the router's record of the address book, or nil. self is the name of this peer.
func (l *List) LoadAddressBook(self peer.Name) ([]byte, error) {
	if l.forgetsBook {
		return nil, nil
	}

	var last bookRecord
	l.store.Get(store.KeyFormerPeers, &last)
	if last.Book != nil || len(last.Addresses) == 0 {
		return last.Book, nil
	}

	book := addressbook.Book{Owner: self, Targets: last.Targets}
	for _, text := range last.Addresses {
		addr, err := netip.ParseAddrPort(text)
		if err != nil {
			return nil, err
		}
		book.Unnamed = append(book.Unnamed, addr)
	}

	// The router saves only a book that differs from the loaded book. The newline makes it replace the old record.
	return append(book.Encode(), '\n'), nil
}

// SaveAddressBook stores the router's record of the address book.
func (l *List) SaveAddressBook(book []byte) error {
	return l.store.Set(store.KeyFormerPeers, bookRecord{Book: book, Targets: hosttarget.Addresses(l.Current())})
}
