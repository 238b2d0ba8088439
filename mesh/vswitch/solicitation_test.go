package vswitch_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TestSolicitationsIgnoreMemberships covers two addresses that share a solicited-node group, of which only
// the address at peer 2 is reported with MLD.
func TestSolicitationsIgnoreMemberships(t *testing.T) {
	solicited, other := overlay.MAC{0x33, 0x33, 0xff, 0, 0, 1}, overlay.MAC{0x33, 0x33, 0, 0, 1, 1}
	direct := map[peer.Name]peer.Name{2: 2, 3: 3}
	f := vswitch.NewForwarder(1)
	f.SetRoutes(overlaytest.Routes{Hops: direct, Floods: map[peer.Name][]peer.Name{1: {2, 3}}, Trees: map[peer.Name]map[peer.Name]peer.Name{1: direct}})
	f.SetMemberships(vswitch.Memberships{2: {Version: 1, Groups: []overlay.MAC{other, solicited}}, 3: {Version: 1}})
	require.Equal(t, []peer.Name{2}, f.Captured(time.Now(), other, overlay.MAC{2, 1}).Flood)
	require.Equal(t, []peer.Name{2, 3}, f.Captured(time.Now(), solicited, overlay.MAC{2, 1}).Flood)
}
