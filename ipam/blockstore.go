package ipam

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/ipam/internal/block"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// The state of a [BlockAllocator] is its peer name. The stored format has no room for more, so the
// set-aside data and the delayed addresses are stored as text in the owners of extra holdings.

// asideBlock returns the addresses of those holdings. They lie in the discard prefix (RFC 6666), and in the peer's
// own block, so they cannot collide with real addresses. The block has room for more than maxAsideSize.
func asideBlock(self peer.Name) netip.Prefix {
	discard := netip.MustParsePrefix("100::/64")
	return block.Of(discard, self)
}

// blockExtras is the content of the extra holdings.
type blockExtras struct {
	self    peer.Name
	aside   asideList
	delayed []netip.Addr // see [reuseDelay]

	pieces    []Holding // the extra holdings that may be in the store
	uncertain bool      // a commit has failed, so the store may have other delayed addresses
}

// commit stores a change together with the current list of delayed addresses.
func (x *blockExtras) commit(store Store, c Change, delayed []netip.Addr) error {
	if !x.uncertain && slices.Equal(delayed, x.delayed) {
		return store.Commit(c)
	}

	list := x.aside
	if len(delayed) > 0 {
		list = append(slices.Clip(list), wire.Aside{Delayed: delayed})
	}
	pieces := asideHoldings(list, x.self)

	// The new pieces replace the first of the previous pieces, and the rest must go.
	c.Put = slices.Concat(c.Put, pieces)
	c.Delete = slices.Clone(c.Delete)
	if len(pieces) > len(x.pieces) {
		x.pieces = pieces
	}
	for _, h := range x.pieces[len(pieces):] {
		c.Delete = append(c.Delete, h.Addr.Addr())
	}

	if err := store.Commit(c); err != nil {
		x.uncertain = true
		return err
	}

	x.delayed = delayed
	x.pieces = pieces
	x.uncertain = false
	return nil
}

// loadBlocks returns the holdings of a peer. If the store was written under another name, loadBlocks rewrites it
// in one commit.
func loadBlocks(store Store, self peer.Name) ([]Holding, blockExtras, error) {
	saved, err := store.Load()
	if err != nil {
		return nil, blockExtras{}, err
	}

	// The store may be an Allocator's, and its content could not be restored from a list of holdings.
	previous, err := peer.FromBytes(saved.State)
	if err != nil && saved.State != nil {
		return nil, blockExtras{}, fmt.Errorf("ipam: %w: it was not written by a BlockAllocator; give each allocator its own store", ErrCorrupt)
	}

	holdings, extras := splitExtras(saved.Holdings, previous)
	if previous == self {
		return holdings, extras, nil
	}

	// The delayed addresses lie in the block of the previous name, so they are dropped.
	aside := extras.aside
	own, _ := aside.take(func(a wire.Aside) bool { return a.Peer == self })
	if len(holdings) > 0 {
		aside = append(aside, wire.Aside{Peer: previous, Holdings: toWireHoldings(holdings)}).trimmed()
	}
	if err := aside.checkSize(); err != nil {
		return nil, blockExtras{}, err
	}

	holdings = fromWireHoldings(own.Holdings)
	extras = blockExtras{self: self, aside: aside, pieces: asideHoldings(aside, self)}
	change := Change{Reset: true, State: self.AppendBytes(nil), Put: slices.Concat(holdings, extras.pieces)}
	if err := store.Commit(change); err != nil {
		return nil, blockExtras{}, fmt.Errorf("ipam: %w: %w", ErrStore, err)
	}
	return holdings, extras, nil
}

// asideHoldings returns the holdings that store a list. No owner is longer than a Store has to expect.
func asideHoldings(aside asideList, self peer.Name) (list []Holding) {
	text := base64.StdEncoding.AppendEncode(nil, wire.EncodeAside(aside))

	next := asideBlock(self).Addr()
	for piece := range slices.Chunk(text, maxOwner) {
		list = append(list, Holding{Owner: string(piece), Addr: netip.PrefixFrom(next, block.Bits)})
		next = next.Next()
	}
	return list
}

// splitExtras separates the extra holdings from the allocations that a peer has stored.
func splitExtras(all []Holding, self peer.Name) (holdings []Holding, extras blockExtras) {
	marker := asideBlock(self)
	extras.self = self

	var text strings.Builder
	for _, h := range all {
		if h.Addr.Masked() == marker {
			text.WriteString(h.Owner) // a Store keeps the order
			extras.pieces = append(extras.pieces, h)
		} else {
			holdings = append(holdings, h)
		}
	}

	// If release 0.8 has used the store, a program may have freed some of the pieces. That must not keep it from starting.
	encoded, err := base64.StdEncoding.DecodeString(text.String())
	if err == nil {
		extras.aside, _ = wire.DecodeAside(encoded)
	}

	// Release 0.9 keeps the entry for the delayed addresses when the peer's name changes, but empties it.
	entry, _ := extras.aside.take(func(a wire.Aside) bool { return a.Peer == 0 && len(a.Holdings) == 0 })
	extras.delayed = entry.Delayed
	return holdings, extras
}
