package gossip_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

func TestMapOnASoloBus(t *testing.T) {
	bus := gossip.SoloBus(1)
	require.Equal(t, []gossip.Member{bus.Self()}, bus.Members())

	m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "kv"})
	require.NoError(t, err)
	require.NoError(t, m.WaitSync(t.Context()))

	require.NoError(t, m.Set("a", []byte("1"), gossip.WhileMember()))
	value, _ := m.Get("a")
	require.Equal(t, "1", string(value))

	require.ErrorIs(t, m.Flush(t.Context()), gossip.ErrUnreachable)
	require.NoError(t, m.Close())
}
