package netmanager

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
)

func TestManagers(t *testing.T) {
	ours := ownDevices([]device.Link{
		{Index: 1, Name: "eth0"}, {Index: 2, Name: "weave", Alias: "overweave weave weave"}, {Index: 3, Name: "vethwepl1"},
		{Index: 4, Name: "vxlan-7000", Alias: "overweave weave vxlan-7000"}, {Index: 5, Name: "vxlan-100"},
	}, "weave")
	for i, tt := range []struct{ managed, unmanaged, setting string }{
		{"ADMIN_STATE=configuring\nOPER_STATE=degraded\n", "ADMIN_STATE=unmanaged\n", `Name=vethwe* vethwh* ow-???????? weave vxlan-7000\n`},
		{"[device]\nmanaged=true\n", "[device]\n", `+=interface-name:vethwe*;interface-name:vethwh*;interface-name:ow-????????;interface-name:weave;interface-name:vxlan-7000\n`},
	} {
		m, root := managers[i], t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Join(root, m.states), 0o755))
		write := func(index, state string) {
			require.NoError(t, os.WriteFile(filepath.Join(root, m.states, index), []byte(state), 0o644))
		}
		write("1", tt.managed)
		write("5", tt.managed)
		write("3", tt.unmanaged)
		require.Equal(t, Finding{Manager: m.name}, m.check(root, "weave", ours))

		write("3", tt.managed)
		r := m.check(root, "weave", ours)
		require.Equal(t, []string{"vethwepl1"}, r.Managed)
		require.Contains(t, r.String(), m.name+" manages vethwepl1,")
		require.Contains(t, r.Fix, tt.setting)
		require.Empty(t, m.check(root, "a';b", ours).Fix, "a name that would need quoting")
	}
}
