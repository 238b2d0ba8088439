package odptest_test

import (
	"errors"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

var plainFrame = append([]byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 0x88, 0xb5}, "hello"...)

// openFake returns a fake with the datapath dp0.
func openFake(t *testing.T) (*odptest.Kernel, *odp.Conn, odp.Index) {
	k := odptest.New()
	c, err := odp.Open(t.Context(), odp.Config{Dial: k.Dial})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	dp, err := c.CreateDatapath(t.Context(), odp.DatapathSpec{Name: "dp0"})
	require.NoError(t, err)
	return k, c, dp.Index
}

func TestMeterLimitsTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, c, dp := openFake(t)
		require.NoError(t, c.CreateFlow(t.Context(), dp, odp.Flow{
			Match: odp.Match{odp.Exact(odp.InPort(0))}, Actions: []odp.Action{odp.Meter(1), odp.Output(0)},
		}))
		passOfTen := func() (passed int) {
			for range 10 {
				result, err := k.Inject("dp0", plainFrame)
				require.NoError(t, err)
				passed += len(result.Outputs)
			}
			return passed
		}
		require.Equal(t, 10, passOfTen(), "the meter does not exist yet")
		require.NoError(t, c.SetMeter(t.Context(), dp, odp.MeterInfo{ID: 1, Rate: 2, Burst: 3}))
		require.Equal(t, 3, passOfTen())
		time.Sleep(time.Second)
		require.Equal(t, 2, passOfTen())
		time.Sleep(time.Hour)
		require.Equal(t, 3, passOfTen())

		m, err := c.Meter(t.Context(), dp, 1)
		require.NoError(t, err)
		size := uint64(len(plainFrame))
		require.Equal(t, odp.MeterStats{Packets: 30, Bytes: 30 * size, DroppedPackets: 22, DroppedBytes: 22 * size}, m.Stats)
	})
}

func TestZoneLimits(t *testing.T) {
	_, c, _ := openFake(t)
	set := []odp.ZoneLimit{{Zone: odp.DefaultZone, Limit: 9}, {Zone: 1, Limit: 5}}
	require.NoError(t, c.SetZoneLimits(t.Context(), set...))
	got, err := c.ZoneLimits(t.Context())
	require.NoError(t, err)
	require.Equal(t, set, got)

	require.NoError(t, c.DeleteZoneLimits(t.Context(), 1))
	got, err = c.ZoneLimits(t.Context(), 1)
	require.NoError(t, err)
	require.Equal(t, []odp.ZoneLimit{{Zone: 1, Limit: 9}}, got)
}

// TestTunnelDevice sends a frame from a tunnel device to the tunnel vport of another kernel.
func TestTunnelDevice(t *testing.T) {
	ctx, addr := t.Context(), netip.MustParseAddr("192.0.2.2")
	k, c, dp := openFake(t)
	remote, remoteConn, remoteDP := openFake(t)
	network := odptest.NewNetwork()
	network.Attach(k, addr.Prev())
	network.Attach(remote, addr)
	_, err := remoteConn.CreateVport(ctx, remoteDP, odp.VportSpec{Name: "vx", Type: odp.VXLAN})
	require.NoError(t, err)
	require.NoError(t, c.CreateTunnelDevice(ctx, odp.TunnelDevice{Name: "vx", Kind: odp.VXLAN}))
	v, err := c.CreateVport(ctx, dp, odp.VportSpec{Name: "vx", Type: odp.Netdev})
	require.NoError(t, err)

	actions := []odp.Action{odp.Set{Key: odp.Tunnel{Dst: addr, TTL: 64}}, odp.Output(v.Number)}
	require.NoError(t, c.Execute(ctx, dp, odp.Execute{Packet: plainFrame, Actions: actions}))
	d, err := remoteConn.DatapathByIndex(ctx, remoteDP)
	require.NoError(t, err)
	require.EqualValues(t, 1, d.Stats.Missed)

	events, err := c.Subscribe(odp.VportEvents)
	require.NoError(t, err)
	defer events.Close()
	require.NoError(t, c.DeleteDevice(ctx, "vx"))
	event, err := events.Read(ctx)
	require.NoError(t, err)
	require.Equal(t, odp.Deleted, event.Change)
	_, err = c.Vport(ctx, "vx")
	require.ErrorIs(t, err, os.ErrNotExist)
}

// Both kernels copy every packet to a local port, and return it through the tunnel.
func TestNetworkAppliesFlows(t *testing.T) {
	ctx, network := t.Context(), odptest.NewNetwork()
	network.ApplyFlows()
	addrs := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}

	var kernels []*odptest.Kernel
	for i, addr := range addrs {
		k, c, dp := openFake(t)
		network.Attach(k, addr)
		kernels = append(kernels, k)

		tunnel, err := c.CreateVport(ctx, dp, odp.VportSpec{Name: "vx", Type: odp.VXLAN})
		require.NoError(t, err)
		local, err := c.CreateVport(ctx, dp, odp.VportSpec{Name: "web", Type: odp.Netdev})
		require.NoError(t, err)

		send := []odp.Action{odp.Set{Key: odp.Tunnel{Dst: addrs[1-i], TTL: 64}}, odp.Output(tunnel.Number)}
		flow := odp.Flow{
			Match:   odp.Match{odp.Exact(odp.InPort(tunnel.Number))},
			Actions: append([]odp.Action{odp.Output(local.Number)}, send...),
		}
		require.NoError(t, c.PutFlow(ctx, dp, flow))

		if i == 1 {
			require.NoError(t, c.Execute(ctx, dp, odp.Execute{Packet: plainFrame, Actions: send}))
		}
	}

	for _, k := range kernels {
		require.Len(t, k.Delivered("web"), 32, "the loop ends after 64 tunnels")
	}
	require.Empty(t, kernels[0].Executed())
}

func TestEveryFeatureIsSupported(t *testing.T) {
	_, c, dp := openFake(t)
	for _, f := range []odp.Feature{
		odp.FeatureUFID, odp.FeatureMeters, odp.FeatureCTLimit, odp.FeaturePerCPU, odp.FeatureHashSymL4, odp.FeatureNAT, odp.FeatureTCRecirc,
		odp.FeatureVportPIDs, odp.FeatureUnaligned, odp.FeatureRecirc, odp.FeatureCT, odp.FeatureClone, odp.FeatureMeterAct,
		odp.FeatureCheckLen, odp.FeatureDecTTL, odp.FeatureDrop, odp.FeaturePSample, odp.FeatureExtHdrs, odp.FeatureCTTuple,
	} {
		require.NoError(t, c.Probe(t.Context(), dp, f))
	}
}

func TestErrorsDoNotNameTheHostKernel(t *testing.T) {
	k, c, dp := openFake(t)
	_, vportErr := c.CreateVport(t.Context(), dp, odp.VportSpec{Name: "v", Type: 9})
	k.RemoveModule()
	_, openErr := odp.Open(t.Context(), odp.Config{Dial: k.Dial})
	for _, err := range []error{vportErr, openErr} {
		unsupported, ok := errors.AsType[*odp.UnsupportedError](err)
		require.True(t, ok, err)
		require.Empty(t, unsupported.Kernel)
	}
}
