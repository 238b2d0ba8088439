package ipam

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/block"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// The state of a [BlockAllocator] is its peer name. Release 0.8 clears a store with any other state, so the
// set-aside data is stored as the owner of one extra holding.

// asideAddr returns the address of that holding. It lies in the discard prefix (RFC 6666), and in the peer's own
// block, so that release 0.8 neither uses nor announces it.
func asideAddr(self peer.Name) netip.Prefix {
	discard := netip.MustParsePrefix("100::/64")
	return block.Of(discard, self)
}

// loadBlocks returns the holdings of a peer. If the store was written under another name, loadBlocks rewrites it
// in one commit. The store may be nil.
func loadBlocks(store Store, self peer.Name) ([]Holding, error) {
	if store == nil {
		return nil, nil
	}

	saved, err := store.Load()
	if err != nil {
		return nil, err
	}

	// The store may be an Allocator's, and its content could not be restored from a list of holdings.
	previous, err := peer.FromBytes(saved.State)
	if err != nil && saved.State != nil {
		return nil, fmt.Errorf("ipam: %w: it was not written by a BlockAllocator; give each allocator its own store", ErrCorrupt)
	}

	holdings, aside, err := splitAside(saved.Holdings, previous)
	if err != nil || previous == self {
		return holdings, err
	}

	own, _ := aside.take(func(a wire.Aside) bool { return a.Peer == self })
	if len(holdings) > 0 {
		aside = aside.with(wire.Aside{Peer: previous, Holdings: toWireHoldings(holdings)})
	}
	if err := aside.checkSize(); err != nil {
		return nil, err
	}

	change := Change{Reset: true, State: self.AppendBytes(nil), Put: fromWireHoldings(own.Holdings)}
	if len(aside) > 0 {
		encoded := base64.StdEncoding.EncodeToString(wire.EncodeAside(aside))
		change.Put = append(change.Put, Holding{Owner: encoded, Addr: asideAddr(self)})
	}
	if err := store.Commit(change); err != nil {
		return nil, fmt.Errorf("ipam: %w: %w", ErrStore, err)
	}
	return fromWireHoldings(own.Holdings), nil
}

// splitAside separates the set-aside data from the holdings that a peer has stored.
func splitAside(holdings []Holding, self peer.Name) ([]Holding, asideList, error) {
	marker := asideAddr(self)
	i := slices.IndexFunc(holdings, func(h Holding) bool { return h.Addr == marker })
	if i < 0 {
		return holdings, nil, nil
	}

	encoded, err := base64.StdEncoding.DecodeString(holdings[i].Owner)
	if err != nil {
		return nil, nil, fmt.Errorf("ipam: %w: set-aside data: %w", ErrCorrupt, err)
	}

	aside, err := wire.DecodeAside(encoded)
	if err != nil {
		return nil, nil, fmt.Errorf("ipam: %w: %w", ErrCorrupt, err)
	}
	return slices.Delete(holdings, i, i+1), aside, nil
}
