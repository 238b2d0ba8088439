package hostnet_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/fastdp/internal/host/tunnelguard"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const bridgedTable = "overweave-access-decrypted-packets-weave"

var tunnelPorts = []uint16{6784}

// addOtherBridge creates the bridge br0 with a container and a guest, and a device "uplink" that is not a port yet.
func addOtherBridge(t *testing.T) {
	ip(t, nil, "link add br0 type bridge", "link add uplink type vxlan id 1 dstport 4789",
		"link add container master br0 type veth peer name inside", "tuntap add guest mode tap", "link set guest master br0")
	t.Cleanup(func() { ip(t, nil, "link del br0", "link del uplink", "link del container", "link del guest") })
}

func hasBridgedTable(t *testing.T) bool {
	return strings.Contains(nfttest.Run(t, nil, "list tables"), bridgedTable)
}

// tryBridgedRule returns the kernel's objection to the guard's rule in the bridge family.
func tryBridgedRule(t *testing.T) error {
	return newNetNS(t).Do(func() error {
		return nft.NewTable(nftables.TableFamilyBridge, "trial", 0).Replace(tunnelguard.Rules{Ports: tunnelPorts}.AddBridged)
	})
}

func TestBridgedUplink(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.GuestKernel) {
		return
	}
	present := func() bool { return hasBridgedTable(t) }
	absent := func() bool { return !hasBridgedTable(t) }

	addOtherBridge(t)
	h, stop := start(t, hostnet.Config{})
	keeper := (*host.Host)(h).Firewall()
	require.NoError(t, keeper.Check())
	keeper.GuardTunnels(tunnelPorts, nil)
	require.True(t, absent(), "containers and guests are not uplinks")

	ip(t, nil, "link set uplink master br0")
	eventually(t, "the table follows the uplink", present)
	ip(t, nil, "link set uplink master weave")
	eventually(t, "our own bridge does not count", absent)
	ip(t, nil, "link set uplink master br0")
	eventually(t, "the table follows the uplink", present)

	nfttest.Run(t, nil, "delete table bridge "+bridgedTable)
	eventually(t, "the table is restored", present)

	rules, err := ruleset.Read()
	require.NoError(t, err)
	require.NoError(t, rules.Check(ruleset.Traffic{Bridge: "weave", Subnet: shop}), "the shortcut stays on")
	require.NoError(t, keeper.Check())
	require.Empty(t, keeper.Status().Trouble)

	keeper.GuardTunnels(nil, nil)
	require.True(t, absent(), "no tunnel is encrypted")

	// Close removes all rules, because nothing is attached.
	stop()
	h, stop = start(t, hostnet.Config{})
	keeper = (*host.Host)(h).Firewall()
	keeper.GuardTunnels(tunnelPorts, nil)
	require.NoError(t, keeper.Check())
	require.True(t, present(), "the first rules include the table")
	require.Contains(t, nfttest.Reload(t, nil), "meta ipsec exists udp dport @tunnel-ports")
	stop()
	require.True(t, absent())
}

func TestBridgedUplinkWithoutKernelSupport(t *testing.T) {
	labtest.Require(t)
	labtest.Heavy(t)
	if !errors.Is(tryBridgedRule(t), errors.ErrUnsupported) {
		t.Skip("the kernel has nft_meta_bridge")
	}

	addOtherBridge(t)
	ip(t, nil, "link set uplink master br0")
	h, _ := start(t, hostnet.Config{})
	keeper := (*host.Host)(h).Firewall()
	keeper.GuardTunnels(tunnelPorts, nil)
	attach(t, h, "plain", "10.32.0.2/12")

	require.False(t, hasBridgedTable(t))
	require.Contains(t, nfttest.Run(t, nil, "list table inet overweave-weave"), "tunnel-input")
	require.Empty(t, keeper.Status().Trouble)
	require.Empty(t, h.Status().Faults)
}
