package e2e

import (
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestHypervisorKeepsItsDevice follows a migration that fails. The guest never leaves its hypervisor on
// the host a, which cannot open a device for a second time.
func TestHypervisorKeepsItsDevice(t *testing.T) {
	t.Parallel()
	labtest.RequireTAP(t)
	c := newPathCluster(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN})
	c.a.says("network", "create", "fleet")
	caller := c.hub.tenant("caller", api.AttachRequest{Network: "fleet"})
	vm := bootMigrant(t, c.a, api.AttachRequest{ID: "migrant", TAP: true, Movable: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true})
	vm.connect(caller, vm.tenant)

	t.Log("the target runs its start script")
	c.b.says("attach", "--tap", "--incoming", "migrant")
	require.Contains(t, c.b.says("attach", "--tap", "--resume", "--json", "migrant"), `"incoming":true`)
	c.b.refuses("another host has the workload", "attach", "--tap", "--allow-to=none", "migrant")
	vm.exchange()

	t.Log("the target takes the guest, and the source closes its port")
	c.b.says("attach", "--tap", "--force", "migrant")
	isUp := func() (up bool) {
		at(t, c.a, vm.att.Port, func(link netlink.Link) error {
			up = link.Attrs().Flags&net.FlagUp != 0
			return nil
		})
		return up
	}
	waitFor(t, func() bool { return !isUp() })

	c.a.run(weaverPath(t))
	require.False(t, isUp(), "after a restart")

	t.Log("the source takes the guest back")
	c.a.refuses("take the guest back with", "attach", "--tap", "--resume", "migrant")
	c.a.says("attach", "--tap", "--force", "migrant")
	vm.exchange()
	vm.awaitResolver()
	waitFor(t, func() bool { return !slices.Contains(c.b.devices(), vm.att.Port) })

	t.Log("a closed device goes with its hypervisor")
	c.b.says("attach", "--tap", "--force", "migrant")
	waitFor(t, func() bool { return !isUp() })
	require.NoError(t, vm.hypervisor.Close())
	waitFor(t, func() bool { return !slices.Contains(c.a.devices(), vm.att.Port) })
	c.a.says("detach", "--keep", "migrant") // as a stop script does
}
