package attach

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

func TestChangedFollowsOnlyTheAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()
		table := newTable(s)
		att, assigned := store.Attachment{ID: "web", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}}, time.Now()
		require.NoError(t, table.Put(att))

		time.Sleep(time.Second)
		att.MTU = 1400
		require.NoError(t, table.Put(att))
		require.Equal(t, assigned, table.Changed("web"))

		att.Addresses = []netip.Prefix{netip.MustParsePrefix("10.32.0.2/12")}
		require.NoError(t, table.Put(att))
		require.Equal(t, time.Now(), table.Changed("web"))

		require.NoError(t, table.Delete("web"))
		require.Zero(t, table.Changed("web"))
	})
}
