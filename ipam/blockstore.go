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
// set-aside data is stored as text in the owners of extra holdings.

// asideBlock returns the addresses of those holdings. They lie in the discard prefix (RFC 6666), and in the peer's
// own block, so they cannot collide with real addresses. The block has room for more than maxAsideSize.
func asideBlock(self peer.Name) netip.Prefix {
	discard := netip.MustParsePrefix("100::/64")
	return block.Of(discard, self)
}

// loadBlocks returns the holdings of a peer. If the store was written under another name, loadBlocks rewrites it
// in one commit.
func loadBlocks(store Store, self peer.Name) ([]Holding, error) {
	saved, err := store.Load()
	if err != nil {
		return nil, err
	}

	// The store may be an Allocator's, and its content could not be restored from a list of holdings.
	previous, err := peer.FromBytes(saved.State)
	if err != nil && saved.State != nil {
		return nil, fmt.Errorf("ipam: %w: it was not written by a BlockAllocator; give each allocator its own store", ErrCorrupt)
	}

	holdings, aside := splitAside(saved.Holdings, previous)
	if previous == self {
		return holdings, nil
	}

	own, _ := aside.take(func(a wire.Aside) bool { return a.Peer == self })
	if len(holdings) > 0 {
		aside = append(aside, wire.Aside{Peer: previous, Holdings: toWireHoldings(holdings)}).trimmed()
	}
	if err := aside.checkSize(); err != nil {
		return nil, err
	}

	holdings = fromWireHoldings(own.Holdings)
	change := Change{Reset: true, State: self.AppendBytes(nil), Put: slices.Concat(holdings, asideHoldings(aside, self))}
	if err := store.Commit(change); err != nil {
		return nil, fmt.Errorf("ipam: %w: %w", ErrStore, err)
	}
	return holdings, nil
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

// splitAside separates the set-aside data from the holdings that a peer has stored.
func splitAside(all []Holding, self peer.Name) (holdings []Holding, aside asideList) {
	marker := asideBlock(self)

	var text strings.Builder
	for _, h := range all {
		if h.Addr.Masked() == marker {
			text.WriteString(h.Owner) // a Store keeps the order
		} else {
			holdings = append(holdings, h)
		}
	}

	// If release 0.8 has used the store, a program may have freed some of the pieces. That must not keep it from starting.
	encoded, err := base64.StdEncoding.DecodeString(text.String())
	if err == nil {
		aside, _ = wire.DecodeAside(encoded)
	}
	return holdings, aside
}
