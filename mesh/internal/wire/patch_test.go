package wire

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// listing returns a version of one peer's entry with connections to the named peers.
func listing(version uint64, names ...peer.Name) *topology.Entry {
	var list []byte
	for _, n := range names {
		list = topology.AppendConn(list, topology.Conn{Remote: n, Established: true})
	}
	return &topology.Entry{Name: 1 << 40, UID: 1, Version: version, Conns: topology.ConnList(list)}
}

func knowing(e *topology.Entry) func(peer.Name) *topology.Entry {
	return func(peer.Name) *topology.Entry { return e }
}

// patched encodes next for a neighbour that has base.
func patched(base, next *topology.Entry) []byte {
	msg, _ := AppendDelta(nil, []*topology.Entry{next}, []topology.ConnList{base.Conns})
	return msg[2:]
}

func TestPatch(t *testing.T) {
	base, next := listing(1, 1, 2, 3, 4, 5, 6, 7), listing(5, 1, 3, 4, 5, 6, 7, 8, 9)
	msg := patched(base, next)
	require.Less(t, len(msg), len(AppendEntry(nil, next, nil)))
	for name, test := range map[string]struct {
		have *topology.Entry
		want Entries
	}{
		"base":               {base, Entries{Fresh: []*topology.Entry{next}}},
		"version in between": {listing(2, 1, 3, 4, 5, 6, 7, 8), Entries{Fresh: []*topology.Entry{next}}},
		"passing connection": {listing(2, 1, 3, 4, 5, 6, 7, 20), Entries{Missed: []topology.Stamp{next.Stamp()}}},
		"unsorted list":      {listing(1, 2, 1, 3, 4, 5, 6, 7), Entries{Missed: []topology.Stamp{next.Stamp()}}},
		"unknown peer":       {nil, Entries{Missed: []topology.Stamp{next.Stamp()}}},
		"newer version":      {listing(6, 1), Entries{Old: []topology.Stamp{next.Stamp()}}},
	} {
		got, err := ParseEntries(msg, knowing(test.have))
		require.NoError(t, err, name)
		require.Equal(t, test.want, got, name)
	}
}

// TestRandomPatches checks that a receiver with the base always ends up with the sender's list, whether or
// not it travels as a patch.
func TestRandomPatches(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	addresses := []string{"", "host", "10.0.0.1:6783", "[fd00::1]:6783"}
	conns := make([]topology.Conn, 40)
	mutate := func(version uint64) *topology.Entry {
		for range r.IntN(12) {
			i := r.IntN(len(conns))
			conns[i] = topology.Conn{Remote: peer.Name(r.IntN(2) * (i + 1)), Established: r.IntN(2) == 0, Address: textAddress(t, addresses[r.IntN(4)])}
		}
		var list []byte
		for _, c := range slices.DeleteFunc(slices.Clone(conns), func(c topology.Conn) bool { return c.Remote == 0 }) {
			list = topology.AppendConn(list, c)
		}
		return &topology.Entry{Name: 99, UID: 1, Version: version, Nickname: "n", Conns: topology.ConnList(list)}
	}
	smaller, base := 0, mutate(1)
	for version := range uint64(1000) {
		next := mutate(version + 2)
		msg := patched(base, next)
		got, err := ParseEntries(msg, knowing(base))
		require.NoError(t, err)
		require.Equal(t, Entries{Fresh: []*topology.Entry{next}}, got)
		if len(msg) < len(next.Conns) {
			smaller++
		}
		base = next
	}
	require.Greater(t, smaller, 500)
}

// TestPatchesAreBounded checks that a small message cannot make the receiver build lists without end.
func TestPatchesAreBounded(t *testing.T) {
	var names []peer.Name
	for i := range 2000 {
		names = append(names, peer.Name(i+1))
	}
	base, next := listing(1, names...), listing(2, names[1:]...)
	msg := slices.Repeat(patched(base, next), 1000)
	got, err := ParseEntries(msg, knowing(base))
	require.NoError(t, err)
	require.LessOrEqual(t, len(got.Fresh)*len(next.Conns), maxPatched)
	require.NotEmpty(t, got.Missed)
	require.Len(t, got.Fresh, 1000-len(got.Missed))
}
