package wire

import (
	"encoding/gob"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// TestLongestEntryFits: whatever a peer may list can be passed on, in the form of both wires.
func TestLongestEntryFits(t *testing.T) {
	var list []byte
	for i := range topology.MaxPeers {
		list = topology.AppendConn(list, topology.Conn{Remote: 1<<47 + peer.Name(i), Outbound: true, Established: true,
			Address: textAddress(t, string(make([]byte, topology.MaxAddrText)))})
	}
	e := &topology.Entry{Name: 7, UID: 1<<64 - 1, Version: topology.MaxVersion, Nickname: string(make([]byte, topology.MaxNickname)), Conns: topology.ConnList(list)}
	require.NoError(t, e.Conns.Check())
	many := append(invented(0, 9), e, e)
	var sizes []int
	for rest := many; len(rest) > 0; {
		var msg []byte
		msg, rest = AppendDelta(nil, rest, nil)
		sizes = append(sizes, len(msg))
	}
	for rest := many; len(rest) > 0; {
		var msg []byte
		msg, rest = UpdateMessage(1, rest)
		sizes = append(sizes, len(msg))
	}
	require.Len(t, sizes, 6)
	for _, n := range sizes {
		require.Less(t, n, MaxFrame/2)
	}
	e.Conns = topology.ConnList(topology.AppendConn(list, topology.Conn{Remote: 1}))
	require.ErrorIs(t, e.Conns.Check(), reason.ErrMalformed)
}

// TestListsNameAPeerOnce: a list that names a peer twice is malformed on either wire, whatever its order.
func TestListsNameAPeerOnce(t *testing.T) {
	for _, names := range [][]peer.Name{{5, 5}, {5, 6, 7, 5}, {7, 6, 7}} {
		var list []byte
		for _, n := range names {
			list = topology.AppendConn(list, topology.Conn{Remote: n})
		}
		bad := []*topology.Entry{{Name: 9, UID: 1, Conns: topology.ConnList(list)}}
		_, err := ParseEntries(appendEntries(bad), nothingKnown)
		require.ErrorIs(t, err, reason.ErrMalformed)
		_, _, err = DecodeUpdate(EncodeUpdate(bad), nothingKnown)
		require.ErrorIs(t, err, reason.ErrMalformed)
		_, err = decodeGenericUpdate(EncodeUpdate(bad))
		require.ErrorIs(t, err, reason.ErrMalformed)
	}
	require.NoError(t, topology.ConnList(topology.AppendConn(topology.AppendConn(nil, topology.Conn{Remote: 6}), topology.Conn{Remote: 5})).Check())
}

// TestGenericUpdatesAreBounded: encoding/gob makes much of little, so it gets no more than that.
func TestGenericUpdatesAreBounded(t *testing.T) {
	update := genericUpdate(t, maxGenericUpdate)
	_, _, err := DecodeUpdate(update, nothingKnown)
	require.ErrorIs(t, err, reason.ErrMalformed)
	require.ErrorContains(t, err, "unusual shape")
	_, _, err = DecodeUpdate(genericUpdate(t, 0), nothingKnown)
	require.NoError(t, err)
}

// genericUpdate is an update that only encoding/gob decodes, about one peer, with an empty list of so many bytes.
func genericUpdate(t *testing.T, bytes int) []byte {
	type odd struct {
		NameByte []byte
		More     struct{ X int }
	}
	o := odd{NameByte: peer.Name(5).AppendBytes(nil)}
	o.More.X = 1
	var buf strings.Builder
	enc := gob.NewEncoder(&buf)
	require.NoError(t, enc.Encode(o))
	require.NoError(t, enc.Encode(make([]gobConn, bytes)))
	return []byte(buf.String())
}

// TestKnown has two peers exchange what only one of them knows, while the versions of what both know differ.
func TestKnown(t *testing.T) {
	entry := func(name peer.Name, version uint64) *topology.Entry {
		return &topology.Entry{Name: name, UID: peer.UID(name), Version: version, Conns: listing(0, 1).Conns}
	}
	ours := topology.New(entry(1, 0), rand.IntN)
	ours.Merge([]*topology.Entry{entry(3, 9), entry(5, 0), entry(7, 0)}, 3)
	ours.Put(&topology.Entry{Name: 8})         // only named by another peer
	ours.Put(&topology.Entry{Name: 9, UID: 9}) // only known from its handshake
	theirs := topology.New(entry(3, 0), rand.IntN)
	theirs.Merge([]*topology.Entry{entry(1, 0), entry(4, 0), entry(7, 9), entry(8, 0), entry(9, 0)}, 1)
	theirs.Put(&topology.Entry{Name: 5, UID: 5})

	names, err := ParseNames(KnownMessage(theirs.Entries())[2:])
	require.NoError(t, err)
	lacking, newer := ours.CompareNames(append(names, names...))
	require.Equal(t, []peer.Name{5}, lacking)
	require.Equal(t, []peer.Name{4, 8, 9}, newer)
	lacking, newer = ours.CompareNames(nil)
	require.Equal(t, []peer.Name{1, 3, 5, 7}, lacking)
	require.Empty(t, newer)
}

// Vectors of topology, routes, short ids and targets.

type gobPeerJSON struct {
	NameByte               testvec.Hex `json:"NameByte_hex"`
	NickName, UID, Version string
	ShortID                int
	HasShortID             bool
	Connections            []struct {
		NameByte              testvec.Hex `json:"NameByte_hex"`
		RemoteTCPAddr         string
		Outbound, Established bool
	}
}

// requireEntry compares an entry with what the reference has decoded.
func requireEntry(t *testing.T, w gobPeerJSON, e *topology.Entry) {
	require.Equal(t, []byte(w.NameByte), e.Name.AppendBytes(nil))
	require.Equal(t, []any{w.NickName, w.UID, w.Version, w.HasShortID, w.ShortID},
		[]any{e.Nickname, e.UID.String(), strconv.FormatUint(e.Version, 10), e.HasShortID, int(e.ShortID)})
	require.Equal(t, len(w.Connections), e.Conns.Len())
	var got, want []string
	for c := range e.Conns.All() {
		got = append(got, fmt.Sprintf("%x %s %t %t", c.Remote.AppendBytes(nil), c.Address, c.Outbound, c.Established))
	}
	for _, c := range w.Connections {
		want = append(want, fmt.Sprintf("%x %s %t %t", []byte(c.NameByte), c.RemoteTCPAddr, c.Outbound, c.Established))
	}
	require.ElementsMatch(t, want, got)
}

func TestVectorTopologyUpdates(t *testing.T) {
	for _, v := range testvec.All(t, "topology-update-") {
		var in struct {
			Update testvec.Hex `json:"update_hex"`
		}
		var want struct {
			Error   bool
			Applied *int `json:"peers_applied"`
			Peers   []gobPeerJSON
		}
		require.NoError(t, json.Unmarshal(v.Inputs, &in))
		require.NoError(t, json.Unmarshal(v.Expected, &want))
		entries, _, err := DecodeUpdate(in.Update, nothingKnown)
		require.Equal(t, want.Error, err != nil, "%s: %v", v.ID, err)
		if want.Error {
			require.Empty(t, entries)
			continue
		}
		require.Len(t, entries, len(want.Peers), v.ID)
		for i, w := range want.Peers {
			requireEntry(t, w, entries[i])
		}
		requireSame(t, entries, EncodeUpdate(entries), decodeUpdateAny)
		requireSame(t, entries, EncodeUpdate(entries), decodeGenericUpdate)
		requireSame(t, entries, appendEntries(entries), decodeEntries)
	}
}

func decodeUpdateAny(b []byte) ([]*topology.Entry, error) {
	e, _, err := DecodeUpdate(b, nothingKnown)
	return e, err
}

func decodeEntries(b []byte) ([]*topology.Entry, error) {
	got, err := ParseEntries(b, nothingKnown)
	return got.Fresh, err
}

func appendEntries(entries []*topology.Entry) (b []byte) {
	for _, e := range entries {
		b = AppendEntry(b, e, nil)
	}
	return b
}

// requireSame requires that what was encoded decodes to the same entries.
func requireSame(t testing.TB, want []*topology.Entry, encoded []byte, decode func([]byte) ([]*topology.Entry, error)) {
	got, err := decode(encoded)
	require.NoError(t, err)
	require.Len(t, got, len(want))
	for i, e := range want {
		g := got[i]
		require.Equal(t, []any{e.Name, e.UID, e.Version, e.Nickname, e.ShortID, e.HasShortID, e.Conns},
			[]any{g.Name, g.UID, g.Version, g.Nickname, g.ShortID, g.HasShortID, g.Conns})
	}
}

func TestVectorTopologyMessage(t *testing.T) {
	var want struct {
		Channel string
		Peers   []gobPeerJSON
		Source  peer.Name
	}
	var in struct {
		Message testvec.Hex `json:"message_hex"`
	}
	testvec.Load(t, "gossip-message-topology", &in, &want)
	m, err := ParseMessage(in.Message[0], in.Message[1:])
	require.NoError(t, err)
	require.Equal(t, want.Channel, string(m.Channel))
	entries, _, err := DecodeUpdate(m.Payload, nothingKnown)
	require.NoError(t, err)
	for i, w := range want.Peers {
		requireEntry(t, w, entries[i])
	}
}

func TestVectorTopologyMerge(t *testing.T) {
	type peerState struct {
		Name        peer.Name
		ConnectedTo []peer.Name `json:"connected_to"`
		HasShortID  bool        `json:"has_short_id"`
		ShortID     int         `json:"short_id"`
		Nick        string
		Self        bool
		UID         string
		Version     string
	}
	var in struct {
		Initial []peerState `json:"initial_state"`
	}
	var want struct {
		Steps []struct {
			Names  []peer.Name `json:"names_in_update"`
			News   []peer.Name `json:"new_or_newer_names"`
			After  []peerState `json:"state_after"`
			Update testvec.Hex `json:"update_hex"`
			What   string
		}
	}
	testvec.Load(t, "topology-merge-sequence", &in, &want)
	make1 := func(s peerState) *topology.Entry {
		uid, err := peer.ParseUID(s.UID)
		require.NoError(t, err)
		version, err := strconv.ParseUint(s.Version, 10, 64)
		require.NoError(t, err)
		var list []byte
		for _, n := range s.ConnectedTo {
			list = topology.AppendConn(list, topology.Conn{Remote: n})
		}
		return &topology.Entry{Name: s.Name, UID: uid, Version: version, Nickname: s.Nick, ShortID: peer.ShortID(s.ShortID),
			HasShortID: s.HasShortID, Conns: topology.ConnList(list)}
	}
	topo := topology.New(make1(in.Initial[0]), rand.IntN)
	for _, s := range in.Initial[1:] {
		topo.Put(make1(s))
	}
	topo.Hold(in.Initial[1].Name)
	for _, w := range want.Steps {
		if len(w.Update) == 0 {
			topo.Rebuild(true)
			topo.Collect(topo.Graph())
		} else {
			update, _, err := DecodeUpdate(w.Update, nothingKnown)
			require.NoError(t, err)
			m := topo.Merge(update, in.Initial[1].Name)
			require.ElementsMatch(t, w.News, namesOf(m.Accepted), w.What)
			require.ElementsMatch(t, w.Names, namesOf(update), w.What)
		}
		require.Len(t, topo.Entries(), len(w.After), w.What)
		for _, s := range w.After {
			e := topo.Entry(s.Name)
			require.NotNil(t, e, w.What)
			var connected []peer.Name
			for c := range e.Conns.All() {
				connected = append(connected, c.Remote)
			}
			require.ElementsMatch(t, s.ConnectedTo, connected, w.What)
			require.Equal(t, []any{s.UID, s.Version, s.Nick, s.HasShortID, s.ShortID},
				[]any{e.UID.String(), strconv.FormatUint(e.Version, 10), e.Nickname, e.HasShortID, int(e.ShortID)}, w.What)
		}
		requireDigest(t, topo)
	}
}

func namesOf(entries []*topology.Entry) (names []peer.Name) {
	for _, e := range entries {
		names = append(names, e.Name)
	}
	return names
}

// invented are entries of peers that do not exist.
func invented(from, count int) (entries []*topology.Entry) {
	for i := range count {
		entries = append(entries, &topology.Entry{Name: 1<<32 + peer.Name(from+i), UID: 1})
	}
	return entries
}

// requireDigest checks the incrementally updated digest against a topology built from scratch.
func requireDigest(t *testing.T, topo *topology.Topology) {
	rebuilt := topology.New(topo.Own(), rand.IntN)
	for _, e := range topo.Entries() {
		rebuilt.Put(e)
	}
	require.Equal(t, rebuilt.Digest(), topo.Digest())
}

func textAddress(t testing.TB, text string) topology.Address {
	a, err := topology.ParseAddress([]byte(text))
	require.NoError(t, err)
	return a
}
