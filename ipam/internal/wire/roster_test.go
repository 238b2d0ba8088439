package wire

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/mesh/peer"
)

var rosterUniverse = netip.MustParsePrefix("10.32.0.0/12")

// randomRoster returns a valid state. Some states have an open ballot, and some ballots a reclaim.
func randomRoster(seed uint64) *roster.State {
	r := rand.New(rand.NewPCG(seed, 0))
	draw := func(generation uint64) roster.Roster {
		x := roster.Roster{Generation: roster.Serial{Number: generation, Peer: 1}}
		for _, i := range r.Perm(r.IntN(6)) {
			x.Voters = append(x.Voters, roster.Voter{Peer: peer.Name(i + 1), Term: r.Uint64(), Resigned: r.IntN(2) == 0})
		}
		for i := range r.IntN(4) {
			x.Absent = append(x.Absent, roster.Absence{Peer: peer.Name(i + 10), Term: r.Uint64(), Age: time.Duration(r.IntN(1e6)) * time.Second})
		}
		return x
	}
	s := &roster.State{Roster: draw(1e9), Members: make(map[peer.Name]roster.Member)}
	for i := range r.IntN(6) {
		s.Members[peer.Name(i+1)] = roster.Member{
			Role: roster.Role(r.IntN(5)), Version: r.Uint64N(100), Since: r.Uint64(),
			Proven: r.IntN(2) == 0, Leaf: r.IntN(2) == 0,
		}
	}
	if seed%3 > 0 {
		s.Promised, s.Accepted = roster.Ballot{Number: 3, Peer: 2}, roster.Ballot{Number: 2, Peer: 4}
		s.Value = &roster.Value{Roster: draw(2e9)}
	}
	if seed%3 > 1 {
		s.Value.Reclaimed = []peer.Name{20}
		s.Value.Ring = ring.Divide(addr.FromPrefix(rosterUniverse), []peer.Name{1, 2})
	}
	return s
}

func TestRostersAreReadAsWritten(t *testing.T) {
	for seed := range uint64(60) {
		want := randomRoster(seed)
		for _, codec := range []Codec{new(Gob), Compact{}} {
			got, err := codec.DecodeState(codec.EncodeState(State{Nicknames: map[peer.Name]string{1: "one"}, Roster: want}))
			require.NoError(t, err)
			require.Equal(t, want, got.Roster)
			require.Equal(t, map[peer.Name]string{1: "one"}, got.Nicknames)
		}
		saved, err := DecodeSaved(EncodeSaved(SavedState{Peer: 1, Universe: rosterUniverse, Roster: want}))
		require.NoError(t, err)
		require.Equal(t, want, saved.Roster)

		raw := encodeRoster(want)
		got, err := decodeRoster(append(raw, "a later release"...))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// A roster may end in only two other places: where it ends in a store of release 0.7, and before the list of leaves.
func TestTruncatedRosters(t *testing.T) {
	for seed := range uint64(60) {
		want := randomRoster(seed)
		raw := encodeRoster(want)

		var accepted []*roster.State
		for n := 1; n < len(raw); n++ {
			if got, err := decodeRoster(raw[:n]); err == nil {
				accepted = append(accepted, got)
			}
		}

		withoutFlags := randomRoster(seed)
		for p, m := range want.Members {
			m.Leaf = false
			want.Members[p] = m

			m.Proven = false
			withoutFlags.Members[p] = m
		}
		require.Equal(t, []*roster.State{withoutFlags, want}, accepted)
	}
}

// Release 0.9 may list members that know no council. It keeps to the council only if we contradict it.
func TestAllMembersAreSaidToKnowTheCouncil(t *testing.T) {
	ours := encodeRoster(&roster.State{Members: map[peer.Name]roster.Member{7: {Role: roster.Candidate, Proven: true}}})
	head, lists := ours[:len(ours)-3], ours[len(ours)-3:]
	require.Equal(t, []byte{0, 0, 0}, lists, "no member is earlier, unproven or a leaf")

	theirs := append(appendNames(slices.Clone(head), []peer.Name{7}), 0, 0)
	s, err := decodeRoster(theirs)
	require.NoError(t, err)
	require.Equal(t, ours, encodeRoster(s))
}

func TestInvalidRosters(t *testing.T) {
	for what, spoil := range map[string]func(*roster.State){
		"a voter twice":             func(s *roster.State) { s.Voters = []roster.Voter{{Peer: 1}, {Peer: 1}} },
		"unsorted absences":         func(s *roster.State) { s.Absent = []roster.Absence{{Peer: 2}, {Peer: 1}} },
		"accepted but not promised": func(s *roster.State) { s.Promised = roster.Ballot{} },
		"a value from the past":     func(s *roster.State) { s.Value.Generation = s.Generation },
		"a reclaim without a ring":  func(s *roster.State) { s.Value.Ring = nil },
		"a ballot that overflows":   func(s *roster.State) { s.Promised.Number = 1<<64 - 1 },
	} {
		s := randomRoster(2)
		spoil(s)
		_, err := decodeRoster(encodeRoster(s))
		require.Error(t, err, what)
	}
}

func FuzzDecodeRoster(f *testing.F) {
	for seed := range uint64(6) {
		f.Add(encodeRoster(randomRoster(seed)))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := decodeRoster(raw)
		if err != nil {
			return
		}
		again, err := decodeRoster(encodeRoster(s))
		require.NoError(t, err)
		require.Equal(t, s, again)
	})
}
