package hostnet_test

import (
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
)

func TestInspectionFindsWeaveNetPolicy(t *testing.T) {
	h, _ := start(t, hostnet.Config{}, func(h *hostnet.Host) { require.False(t, h.Inspection().Done) })
	eventually(t, "the first inspection", func() bool { return h.Inspection() == hostnet.Inspection{Done: true} })

	conn, err := nftables.New()
	require.NoError(t, err)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"})
	conn.AddChain(&nftables.Chain{Table: table, Name: "WEAVE-NPC"})
	require.NoError(t, conn.Flush())
	t.Cleanup(func() {
		conn.DelTable(table)
		require.NoError(t, conn.Flush())
	})

	h.Wake()
	eventually(t, "the controller's chain is found", func() bool { return h.Inspection().WeaveNetPolicy })

	removed, err := h.RemoveWeaveNetPolicy()
	require.NoError(t, err)
	require.Equal(t, []string{"filter WEAVE-NPC"}, removed)

	h.Wake()
	eventually(t, "the chain is gone", func() bool { return !h.Inspection().WeaveNetPolicy })
}
