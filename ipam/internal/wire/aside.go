package wire

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// Aside is what a store has held for another peer name or another universe.
type Aside struct {
	Peer     peer.Name
	Universe netip.Prefix // zero for a block allocator
	State    []byte       // nil if a ring over an overlapping universe has replaced it
	Holdings []Holding

	// Delayed is as in [SavedState]. A block allocator has no other place for these addresses that release 0.9
	// would ignore, so it stores them in an entry of their own, which has no Peer.
	Delayed []netip.Addr
}

// wireAside is an Aside as gob stores it. The field names are part of the file format.
type wireAside struct {
	Peer     peer.Name
	Universe string
	State    []byte
	Holdings []wireHolding
	Delayed  []string
}

// EncodeAside returns a list as it is stored, or nil if the list is empty.
func EncodeAside(list []Aside) []byte {
	if len(list) == 0 {
		return nil
	}

	stored := make([]wireAside, len(list))
	for i, a := range list {
		universe, _ := a.Universe.MarshalText() // never fails
		stored[i] = wireAside{Peer: a.Peer, Universe: string(universe), State: a.State, Holdings: toWireHoldings(a.Holdings)}
		stored[i].Delayed = toWireAddrs(a.Delayed)
	}
	return EncodeGob(stored)
}

// DecodeAside is the inverse of [EncodeAside].
func DecodeAside(b []byte) ([]Aside, error) {
	if len(b) == 0 {
		return nil, nil
	}

	var stored []wireAside
	if err := DecodeGob(b, &stored); err != nil {
		return nil, fmt.Errorf("set-aside data: %w", err)
	}

	var list []Aside
	for _, w := range stored {
		holdings, err := fromWireHoldings(w.Holdings)
		if err != nil {
			return nil, fmt.Errorf("set-aside addresses: %w", err)
		}

		a := Aside{Peer: w.Peer, State: w.State, Holdings: holdings}
		if err := a.Universe.UnmarshalText([]byte(w.Universe)); err != nil {
			return nil, fmt.Errorf("set-aside universe: %w", err)
		}
		if a.Delayed, err = fromWireAddrs(w.Delayed); err != nil {
			return nil, fmt.Errorf("delayed addresses: %w", err)
		}
		list = append(list, a)
	}
	return list, nil
}

func toWireHoldings(list []Holding) (stored []wireHolding) {
	for _, h := range list {
		stored = append(stored, wireHolding{h.Owner, h.Addr.String()})
	}
	return stored
}

func fromWireHoldings(stored []wireHolding) (list []Holding, err error) {
	for _, h := range stored {
		p, err := netip.ParsePrefix(h.Addr)
		if err != nil {
			return nil, err
		}
		list = append(list, Holding{h.Owner, p})
	}
	return list, nil
}
