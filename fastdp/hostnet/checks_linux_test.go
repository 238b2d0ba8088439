package hostnet_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
)

func TestObstaclesWithoutHost(t *testing.T) {
	ns := newNetNS(t)
	nfttest.Run(t, ns, "table inet t {\nchain c { type filter hook input priority 0; policy drop; }\n}\n")

	peers := traffic.Spec{Kind: traffic.FromPeers, Bridge: hostnet.DefaultBridge, Port: 6783}
	var list []traffic.Obstacle
	require.NoError(t, ns.Do(func() (err error) {
		list, err = hostnet.Obstacles(peers)
		return err
	}))

	require.Len(t, list, 1)
	require.Equal(t, traffic.All, list[0].Extent)
	require.Contains(t, list[0].Fix, "insert rule inet t c tcp dport 6783 accept")
}

func TestHasWorkloads(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	requireWorkloads := func(bridge string, want bool) {
		t.Helper()
		got, err := hostnet.HasWorkloads(bridge)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	requireWorkloads(hostnet.DefaultBridge, false)

	attach(t, h, hostnet.PortName(hostnet.DefaultBridge, "web"), "10.32.0.1/12")
	requireWorkloads(hostnet.DefaultBridge, true)
	requireWorkloads("other", false)
}

func TestPrepareForWeaveNet(t *testing.T) {
	ns := newNetNS(t)
	ip(t, ns, "link add weave type bridge")

	for range 2 {
		var mode hostnet.Mode
		require.NoError(t, ns.Do(func() (err error) {
			mode, err = hostnet.PrepareForWeaveNet(hostnet.DefaultBridge)
			return err
		}))
		require.Equal(t, hostnet.ModeBridge, mode)
	}

	require.Contains(t, ip(t, ns, "link show"), "vethwe-pcap", "Weave Net captures frames on this device")
}
