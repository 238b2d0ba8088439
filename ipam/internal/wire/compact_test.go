package wire

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// compactStates are states with everything that a state can hold.
func compactStates() []State {
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("fd00:1::/48")), []peer.Name{1, 2, 3})
	granted, err := r.Grant(1, 4, addr.FromPrefix(netip.MustParsePrefix("fd00:1::5/128")))
	if err != nil {
		panic(err)
	}
	id := paxos.ID{Round: 7, Proposer: paxos.Voter{Name: 2, UID: 1 << 63}}
	return []State{
		{Now: -5, Nicknames: map[peer.Name]string{}},
		{Now: 1500000000, Nicknames: map[peer.Name]string{1: "one", 2: ""}, Claims: paxos.Claims{}},
		{Nicknames: map[peer.Name]string{}, Claims: paxos.Claims{
			{Name: 1, UID: 9}: {Promise: id, Accepted: id, Value: paxos.Value{Peers: []peer.Name{1, 2}, Origin: id}},
			{Name: 2, UID: 3}: {},
		}},
		{
			Nicknames: map[peer.Name]string{3: "three"}, Ring: granted, CopyOf: 1, Merges: true,
			Delays: map[peer.Name]time.Duration{1: time.Hour, 3: time.Minute},
			Reclaim: Announcement{
				Proposal: Proposal{Round: 1500000000, Epochs: 3, Peers: []peer.Name{2, 3}},
				Promises: map[peer.Name]Proposal{4: {Round: 9, Epochs: 1, Peers: []peer.Name{2}}, 5: {Round: 1 << 40, Epochs: ring.MaxEpoch}},
			},
		},
	}
}

func TestCompactStates(t *testing.T) {
	for _, want := range compactStates() {
		raw := Compact{}.EncodeState(want)
		got, err := Compact{}.DecodeState(raw)
		require.NoError(t, err)
		require.Equal(t, want, got)
		for n := range raw {
			_, err := Compact{}.DecodeState(raw[:n])
			require.Error(t, err, "cut to %d bytes", n)
		}
		_, err = Compact{}.DecodeState(append(slices.Clone(raw), 0))
		require.Error(t, err, "one byte more")
	}
	r := addr.FromPrefix(netip.MustParsePrefix("fd00::/64"))
	got, err := Compact{}.DecodeRange(Compact{}.EncodeRange(r))
	require.NoError(t, err)
	require.Equal(t, r, got)
}

// TestCompactCountsAreBounded: a count that the message has no room for is refused before anything is made for it.
func TestCompactCountsAreBounded(t *testing.T) {
	raw := []byte{compactVersion, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f}
	require.Less(t, testing.AllocsPerRun(10, func() {
		_, err := Compact{}.DecodeState(raw)
		require.ErrorIs(t, err, errMalformed)
	}), 20.0)
}

// TestContactTravelsAsAge, by the sender's clock.
func TestContactTravelsAsAge(t *testing.T) {
	for _, form := range []Codec{new(Gob), Compact{}} {
		for contact, age := range map[time.Time]uint64{{}: 0, time.Unix(1000, 0): 1, time.Unix(940, 0): 61, time.Unix(2000, 0): 1} {
			s, err := form.DecodeState(form.EncodeState(State{Now: 1000, CopyOf: 1, Contact: contact}))
			require.NoError(t, err)
			require.Equal(t, age, s.Age)
		}
	}
}

func FuzzCompactRange(f *testing.F) {
	f.Add(Compact{}.EncodeRange(addr.FromPrefix(netip.MustParsePrefix("fd00::/64"))))
	f.Add(Compact{}.EncodeRange(addr.Range{}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if r, err := (Compact{}).DecodeRange(raw); err == nil {
			require.Equal(t, raw, Compact{}.EncodeRange(r))
		}
	})
}

func FuzzCompactState(f *testing.F) {
	for _, s := range compactStates() {
		f.Add(Compact{}.EncodeState(s))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := Compact{}.DecodeState(raw)
		if err != nil {
			return
		}
		again, err := Compact{}.DecodeState(Compact{}.EncodeState(s))
		require.NoError(t, err)
		s.Age = 0 // what is sent is a contact
		require.Equal(t, s, again)
		if s.Ring != nil && s.Ring.Check() == nil {
			_, err := ring.New(s.Ring.Range).Merge(s.Ring, 1, func(addr.Range) bool { return false })
			require.NoError(t, err)
		}
	})
}
