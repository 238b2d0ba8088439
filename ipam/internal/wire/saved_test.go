package wire

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

var savedTime = time.Unix(1500000000, 0)

func FuzzDecodeSaved(f *testing.F) {
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/12")), []peer.Name{1, 2})
	f.Add(EncodeSaved(SavedState{Peer: 1, Universe: netip.MustParsePrefix("10.32.0.0/12"), Ring: r}))
	f.Add(EncodeSaved(SavedState{Peer: 1, Universe: netip.MustParsePrefix("10.32.0.0/12"), Claims: paxos.Claims{{Name: 1, UID: 2}: {}}}))
	f.Add(EncodeSaved(SavedState{
		Peer: 1, Universe: netip.MustParsePrefix("10.32.0.0/12"), Ring: r, Contact: savedTime, CutOff: true,
		Promises:   map[peer.Name]Proposal{4: {Round: 9, Epochs: 2, Peers: []peer.Name{2, 3}}},
		Unverified: []netip.Addr{netip.MustParseAddr("10.32.0.9")}, Lost: []Holding{{"x", netip.MustParsePrefix("10.32.0.9/12")}},
		Disputes: testDisputes(netip.MustParsePrefix("10.32.0.0/12")),
	}))
	f.Add(EncodeSaved(SavedState{Peer: 1, Universe: netip.MustParsePrefix("10.32.0.0/12"), Aside: testAside()}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := DecodeSaved(b); err == nil && s.Ring != nil {
			require.NoError(t, s.Ring.Check())
		}
	})
}

// testAside has the entries of both kinds of allocator.
func testAside() []Aside {
	return []Aside{
		{Peer: 2, Universe: netip.MustParsePrefix("10.9.0.0/24"), State: []byte("state"), Holdings: []Holding{{"db\xff", netip.MustParsePrefix("10.9.0.1/24")}}},
		{Peer: 3, Holdings: []Holding{{"web", netip.MustParsePrefix("fd00::3:1/64")}}},
	}
}

// testDisputes is one with two losses, the second of which ends with the universe.
func testDisputes(universe netip.Prefix) conflict.Disputes {
	all := addr.FromPrefix(universe)
	mid := all.Start.Add(all.Size().Half())
	return conflict.Disputes{all.Start: {Since: savedTime, Conflict: ring.Conflict{
		Kind:   ring.Newer,
		Theirs: ring.Token{At: all.Start, Peer: 2, Version: 102, Free: 7},
		Ours:   ring.Token{At: all.Start, Peer: 1, Version: 1},
		Lost:   []ring.Loss{{Range: addr.Range{Start: all.Start, End: mid}, To: 2}, {Range: addr.Range{Start: mid, End: all.End}, To: 3}},
	}}}
}

func TestSavedRoundTrip(t *testing.T) {
	universe := netip.MustParsePrefix("10.32.0.0/12")
	voter := paxos.Voter{Name: 1, UID: 2}
	for _, s := range []SavedState{
		{Peer: 1, Universe: universe, Ring: ring.Divide(addr.FromPrefix(universe), []peer.Name{1, 2})},
		{Peer: 1, Universe: universe, Voter: voter, Claims: paxos.Claims{voter: {Promise: paxos.ID{Round: 3, Proposer: voter}}}},
		{Peer: 1, Universe: universe, Unverified: []netip.Addr{netip.MustParseAddr("10.32.0.9"), netip.MustParseAddr("10.32.0.1")}},
		{Peer: 1, Universe: universe, Ring: ring.Divide(addr.FromPrefix(universe), []peer.Name{1, 2}), Disputes: testDisputes(universe)},
		{Peer: 1, Universe: universe, Absentees: []Absentee{{2, []addr.Range{addr.FromPrefix(universe)}, savedTime}}},
		{Peer: 1, Universe: universe, Aside: testAside(), Unnamed: true},
		{
			Peer: 1, Universe: universe, Contact: savedTime, CutOff: true, Stale: true, Round: 7, Delays: map[peer.Name]time.Duration{2: time.Hour},
			Promises: map[peer.Name]Proposal{4: {Round: 9, Epochs: 2, Peers: []peer.Name{2, 3}}},
			Lost:     []Holding{{"x", netip.MustParsePrefix("10.32.0.9/12")}},
			Freed:    []Freed{{netip.MustParsePrefix("10.32.7.9/24"), time.Hour}},
		},
	} {
		got, err := DecodeSaved(EncodeSaved(s))
		require.NoError(t, err)
		require.Equal(t, s, got)
	}
	_, err := DecodeSaved([]byte("garbage"))
	require.Error(t, err)
}
