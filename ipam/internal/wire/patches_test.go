package wire

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

func patchState() State {
	part := func(s string) addr.Range { return addr.FromPrefix(netip.MustParsePrefix(s)) }
	r := ring.Divide(part("10.32.0.0/12"), []peer.Name{1, 2, 3, 4})
	r.Tokens[1].Version = 7
	return State{Now: 1e9, Patches: &Patches{Ring: r.ID(), List: r.Patches([]addr.Range{part("10.32.0.0/24"), part("10.40.0.0/13")})}}
}

func TestPatchesAreReadAsWritten(t *testing.T) {
	msg := new(Gob).EncodeState(patchState())
	got, err := new(Gob).DecodeState(msg)
	require.NoError(t, err)
	require.Equal(t, patchState(), got)
	require.Less(t, len(msg), 160)

	var earlier struct { // the state of Weave Net
		Now  int64
		Ring *wireRing
	}
	require.NoError(t, DecodeGob(msg, &earlier), "Weave Net closes the connection after an error")
	require.Nil(t, earlier.Ring)
}

func FuzzDecodePatches(f *testing.F) {
	valid := patchState().Patches.append(nil)
	for n := range len(valid) + 1 {
		f.Add(valid[:n])
	}
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/12")), []peer.Name{1, 2, 3, 4})
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := decodePatches(b)
		if err != nil {
			return
		}
		again, err := decodePatches(p.append(nil))
		require.NoError(t, err)
		require.Equal(t, p, again)
		if patched, ok := r.Apply(p.List); ok {
			_, err := r.Merge(patched, 1, func(addr.Range) bool { return false })
			require.NoError(t, err)
		}
	})
}
