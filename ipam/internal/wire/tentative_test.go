package wire

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

func tentativeState() State {
	return State{
		Now:       1500000000,
		Nicknames: map[peer.Name]string{1: "host1"},
		Ring:      ring.Divide(addr.Range{Start: addr.From64(256), End: addr.From64(512)}, []peer.Name{1, 2}),
		CopyOf:    1,
		Standing:  conflict.Standing{Tentative: true, Idle: true, Stored: 1400000000, Expired: true},
	}
}

func TestTentativeState(t *testing.T) {
	var codec Gob
	msg := codec.EncodeState(tentativeState())

	got, err := codec.DecodeState(msg)
	require.NoError(t, err)
	require.Equal(t, tentativeState(), got)

	_, err = codec.DecodeState(EncodeGob(wireTentative{Tentative: msg}))
	require.ErrorIs(t, err, errNested)
}
