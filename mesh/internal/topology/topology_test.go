package topology

import (
	"math"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/peer"
)

// TestVersionOverflow: the reference's version becomes 0 here; we ignore the entry.
func TestVersionOverflow(t *testing.T) {
	var in struct {
		Before   string `json:"our_version_before"`
		Reported string `json:"reported_version"`
	}
	var want struct{}
	testvec.Load(t, "topology-version-overflow", &in, &want)
	require.Equal(t, strconv.FormatUint(math.MaxUint64, 10), in.Reported)
	topo := New(&Entry{Name: 1, UID: 1, Version: 3}, rand.IntN)
	topo.Merge([]*Entry{{Name: 1, UID: 2, Version: math.MaxUint64}}, 2)
	require.EqualValues(t, 3, topo.Own().Version)
}

func TestVectorShortIDs(t *testing.T) {
	var want struct {
		Steps []struct {
			Invalidations int `json:"invalidations_so_far"`
			Others        []peer.Name
			Owner         *peer.Name
			ShortID       peer.ShortID `json:"short_id"`
			What          string
		}
	}
	testvec.Load(t, "short-id-collisions", nil, &want)
	with := func(n int, id peer.ShortID) *Entry { return &Entry{Name: name(n), ShortID: id, HasShortID: true} }
	s := newShortTable(rand.IntN)
	s.add(with(5, 0xaa))
	steps := []func(){
		func() { s.add(with(9, 0xaa)) },
		func() { s.add(with(2, 0xaa)); s.remove(with(5, 0xaa)); s.add(with(5, 0xdd)) },
		func() { s.remove(with(9, 0xaa)) },
		func() { s.add(with(9, 0xbb)) },
		func() { s.remove(with(2, 0xaa)); s.remove(with(9, 0xbb)) },
		func() { s.add(with(7, 0xaa)) },
		func() { s.add(with(8, 0xcc)) },
	}
	require.Len(t, want.Steps, len(steps))
	for i, w := range want.Steps {
		steps[i]()
		owner, ok := s.owner(w.ShortID)
		require.Equal(t, w.Owner != nil, ok, w.What)
		if ok {
			require.Equal(t, *w.Owner, owner, w.What)
		}
		require.ElementsMatch(t, w.Others, s.others[w.ShortID], w.What)
		require.Equal(t, w.Invalidations, s.invalidations, w.What)
	}
}

// TestShortIDsWithoutChange: an update of a peer that keeps its short ID does not replace the snapshot. Otherwise the datapaths of all
// hosts would check all flows after each update.
func TestShortIDsWithoutChange(t *testing.T) {
	topo := New(&Entry{Name: 1, UID: 1, ShortID: 7, HasShortID: true}, rand.IntN)
	topo.Put(&Entry{Name: 2, UID: 2, ShortID: 8, HasShortID: true})
	ids := topo.short.current()
	topo.Put(&Entry{Name: 2, UID: 2, Version: 1, ShortID: 8, HasShortID: true})
	require.Same(t, ids, topo.short.current())
	topo.Put(&Entry{Name: 2, UID: 2, Version: 2, ShortID: 9, HasShortID: true})
	require.Equal(t, peer.ShortID(9), topo.short.current().byName[2])
}

func TestShortIDChoice(t *testing.T) {
	s := newShortTable(func(int) int { return 0 })
	for id := range peer.MaxShortID {
		s.add(&Entry{Name: peer.Name(id + 1), ShortID: id, HasShortID: true})
	}
	id, ok := s.choose()
	require.True(t, ok)
	require.Equal(t, peer.MaxShortID, id)
	s.add(&Entry{Name: 1 << 40, ShortID: id, HasShortID: true})
	_, ok = s.choose()
	require.False(t, ok)
}

func TestAddressForms(t *testing.T) {
	for _, text := range []string{"1.2.3.4:5", "0.0.0.0:0", "255.255.255.255:65535", "[::1]:6783", "[fe80::1%eth0]:1", "", "nonsense", "01.2.3.4:5", "1.2.3.4:05", "256.1.1.1:1"} {
		a, err := ParseAddress([]byte(text))
		require.NoError(t, err)
		require.Equal(t, text, a.String())
		list := ConnList(AppendConn(nil, Conn{Remote: 7, Outbound: true, Address: a}))
		c, rest, ok := nextConn(list)
		require.True(t, ok)
		require.Empty(t, rest)
		require.Equal(t, a, c.Address)
	}
	_, err := ParseAddress(make([]byte, MaxAddrText+1))
	require.Error(t, err)
	err = ConnList("\x00").Check()
	require.Error(t, err)
}

func name(i int) peer.Name { return 0x0a0000000000 + peer.Name(i) }

// requireDigest requires that the digest is that of the entries.
func requireDigest(t *testing.T, topo *Topology) {
	var digest uint64
	for _, e := range topo.entries {
		digest ^= e.hash()
	}
	require.Equal(t, digest, topo.digest)
}
