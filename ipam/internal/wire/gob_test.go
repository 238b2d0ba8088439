package wire

import (
	"bytes"
	"encoding/gob"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/vectortest"
	"github.com/overweave/overweave/mesh/peer"
)

func loadVectors(t testing.TB) *vectortest.Vectors {
	return vectortest.Load(t, "../../testdata/vectors.json")
}

// TestGobVectors decodes every payload of Weave Net, and decodes our encoding of it again.
func TestGobVectors(t *testing.T) {
	for _, x := range loadVectors(t).Gob {
		t.Run(x.Name, func(t *testing.T) {
			raw := vectortest.Unhex(t, x.Hex)
			switch x.Type {
			case "state":
				requireState(t, stateOf(vectortest.Into[*vectortest.State](t, x.Decoded)), raw)
			case "range":
				requireRange(t, vectortest.Into[vectortest.Range](t, x.Decoded), raw)
			case "unicast":
				want := vectortest.Into[vectortest.Unicast](t, x.Decoded)
				require.Equal(t, want.Tag, raw[0])
				if want.Tag == TagUpdate {
					requireState(t, stateOf(want.State), raw[1:])
				} else {
					requireRange(t, *want.Range, raw[1:])
				}
			case "peername":
				var name uint64
				require.NoError(t, DecodeGob(raw, &name))
				require.Equal(t, vectortest.Into[peer.Name](t, x.Decoded), peer.Name(name))
			case "ring":
				var w wireRing
				require.NoError(t, DecodeGob(raw, &w))
				r, err := fromWireRing(&w)
				require.NoError(t, err)
				require.Equal(t, vectortest.Into[vectortest.Ring](t, x.Decoded).Decode(), r)
			case "owned":
				// the addresses by owner: see the tests of ipam
			case "strings", "string":
				require.Contains(t, []string{"persisted-direct-peers", "persisted-flag"}, x.Name)
				// the peers that a router was told to connect to, and marks of programs: in the same file, and not the
				// allocator's
			default:
				require.Fail(t, "unknown type", x.Type)
			}
		})
	}
}

func requireState(t *testing.T, want State, raw []byte) {
	t.Helper()
	got, err := new(Gob).DecodeState(raw)
	require.NoError(t, err)
	require.Equal(t, want, got)
	again, err := new(Gob).DecodeState(new(Gob).EncodeState(got))
	require.NoError(t, err)
	require.Equal(t, want, again)
}

func requireRange(t *testing.T, want vectortest.Range, raw []byte) {
	t.Helper()
	got, err := new(Gob).DecodeRange(raw)
	require.NoError(t, err)
	require.Equal(t, want.Span(), got)
	again, err := new(Gob).DecodeRange(new(Gob).EncodeRange(got))
	require.NoError(t, err)
	require.Equal(t, got, again)
}

// TestFieldsOnTheWire looks at our encoding as Weave Net would: names and kinds of fields, and what is left out.
func TestFieldsOnTheWire(t *testing.T) {
	type theirRing struct {
		Start, End uint32
		Peer       uint64
		Entries    []*struct {
			Token         uint32
			Peer          uint64
			Version, Free uint32
		}
		Seeds []uint64
	}
	var w struct {
		Now       int64
		Nicknames map[uint64]string
		Paxos     map[struct{ Name, UID uint64 }]struct {
			Promise struct {
				Round    uint
				Proposer struct{ Name, UID uint64 }
			}
		}
		Ring *theirRing
	}
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/12")), []peer.Name{1, 2})
	s := State{Now: 7, Nicknames: map[peer.Name]string{1: "one"}, Ring: r, CopyOf: 2}
	require.NoError(t, gob.NewDecoder(bytes.NewReader(new(Gob).EncodeState(s))).Decode(&w))
	require.EqualValues(t, 7, w.Now)
	require.Equal(t, map[uint64]string{1: "one"}, w.Nicknames)
	require.Nil(t, w.Paxos)
	require.EqualValues(t, 2, w.Ring.Peer)
	require.Len(t, w.Ring.Entries, 2)
	require.Equal(t, uint32(0x0a280000), w.Ring.Entries[1].Token)

	w.Ring = nil
	require.NoError(t, gob.NewDecoder(bytes.NewReader(new(Gob).EncodeState(State{Claims: paxos.Claims{}}))).Decode(&w))
	require.NotNil(t, w.Paxos, "an elector sends its votes even if there are none")
	require.Nil(t, w.Ring)

	w.Paxos = nil
	require.NoError(t, gob.NewDecoder(bytes.NewReader(new(Gob).EncodeState(State{}))).Decode(&w))
	require.Nil(t, w.Paxos, "an observer sends no votes")
}

// TestHostileMaps checks that a short message cannot make the decoder allocate memory for the number of
// entries that the message claims. It replaces each byte of the value in turn by a large count.
func TestHostileMaps(t *testing.T) {
	const limit = 256 << 10 // far above the cost of compiling the types, far below a map of 2^16 entries
	definitions, item, ok := splitStream(new(Gob).EncodeState(State{
		Claims: paxos.Claims{{Name: 1, UID: 1}: {}}, Nicknames: map[peer.Name]string{1: "x"}, Delays: map[peer.Name]time.Duration{1: time.Hour},
	}))
	require.True(t, ok)
	require.EqualValues(t, len(item)-1, item[0], "the length prefix is one byte")
	value := item[1:]
	for _, count := range [][]byte{{0xfd, 1, 0, 0}, {0xfd, 0xff, 0xff, 0xff}, {0xfb, 0x7f, 0xff, 0xff, 0xff, 0xff}} { // 2^16, 2^24, 2^39
		for i := range value {
			hostile := slices.Concat(value[:i], count, value[i+1:])
			message := slices.Concat(definitions, []byte{byte(len(hostile))}, hostile)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, _ = new(Gob).DecodeState(message)
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(limit), "count %x at byte %d", count, i)
		}
	}
}

func TestDecodeRefuses(t *testing.T) {
	for name, w := range map[string]wireState{
		"owner is 0":      {Ring: &wireRing{Start: 0, End: 256, Entries: []wireToken{{Token: 1}}}},
		"token too large": {Ring: &wireRing{Start: 0, End: 256, Entries: []wireToken{{Token: 1 << 32, Peer: 1}}}},
		"seed is 0":       {Ring: &wireRing{Start: 0, End: 256, Entries: []wireToken{{Peer: 1}}, Seeds: []peer.Name{0}}},
		"end too large":   {Ring: &wireRing{Start: 0, End: 1 << 33, Entries: []wireToken{{Peer: 1}}}},
		"voter is 0":      {Paxos: map[paxos.Voter]wireClaim{{}: {}}},
	} {
		_, err := new(Gob).DecodeState(EncodeGob(w))
		require.Error(t, err, name)
	}
	_, err := new(Gob).DecodeRange(EncodeGob(wireRange{0, 1 << 32}))
	require.ErrorIs(t, err, errNumber)
	_, err = new(Gob).DecodeState(make([]byte, 11<<20))
	require.ErrorIs(t, err, errTooLong)
}

func FuzzDecodeState(f *testing.F) {
	for _, x := range loadVectors(f).Gob {
		if x.Type == "state" {
			f.Add(vectortest.Unhex(f, x.Hex))
		}
	}
	for _, s := range compactStates() {
		if s.Ring == nil || s.Ring.Range.End.Words()[0] == 0 {
			f.Add(new(Gob).EncodeState(s))
		}
	}
	f.Add(new(Gob).EncodeState(patchState()))
	f.Add(new(Gob).EncodeState(tentativeState()))
	f.Add(new(Gob).EncodeState(State{Runs: map[peer.Name]peer.UID{1: 2}}))
	var codec Gob // no input may spoil its decoders for later messages
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := codec.DecodeState(b)
		if err != nil {
			return
		}
		again, err := codec.DecodeState(codec.EncodeState(s))
		require.NoError(t, err)
		s.Age = 0 // what is sent is a contact
		require.Equal(t, s, again)
	})
}

// TestStatesAreReadAsWritten, with everything that they can hold.
func TestStatesAreReadAsWritten(t *testing.T) {
	for _, want := range compactStates() {
		if want.Ring != nil {
			want.Ring = ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/12")), []peer.Name{1, 2})
		}
		got, err := new(Gob).DecodeState(new(Gob).EncodeState(want))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func FuzzDecodeRange(f *testing.F) {
	for _, x := range loadVectors(f).Gob {
		if x.Type == "range" {
			f.Add(vectortest.Unhex(f, x.Hex))
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := new(Gob).DecodeRange(b); err == nil {
			again, err := new(Gob).DecodeRange(new(Gob).EncodeRange(r))
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
	})
}

// stateOf returns the state that a vector describes.
func stateOf(v *vectortest.State) State {
	s := State{Now: v.Now, Nicknames: v.Nicknames}
	if v.Ring != nil {
		s.Ring, s.CopyOf = v.Ring.Decode(), v.Ring.Peer
	}
	if v.Paxos != nil {
		s.Claims = make(paxos.Claims)
		for _, c := range *v.Paxos {
			value := paxos.Value{Origin: c.AcceptedVal.Origin.Decode()}
			if len(c.AcceptedVal.Value) > 0 {
				value.Peers = c.AcceptedVal.Value
			}
			s.Claims[paxos.Voter(c.Node)] = paxos.Claim{Promise: c.Promise.Decode(), Accepted: c.Accepted.Decode(), Value: value}
		}
	}
	return s
}
