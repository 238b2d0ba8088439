package wiring

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/odp"
)

func underlayAddr(last byte) net.IP { return net.IP{192, 0, 2, last} }

// addAssociation adds an association with the settings of Weave Net, apart from the request ID.
func addAssociation(t *testing.T, from, to byte, spi, reqID int) {
	require.NoError(t, netlink.XfrmStateAdd(&netlink.XfrmState{
		Src: underlayAddr(from), Dst: underlayAddr(to), Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT,
		Spi: spi, Reqid: reqID, ESN: true, ReplayWindow: 256,
		Aead: &netlink.XfrmStateAlgo{Name: "rfc4106(gcm(aes))", Key: make([]byte, 36), ICVLen: 128},
	}))
}

// addPolicy adds an outbound policy, which is Weave Net's if the mark is 0x20000.
func addPolicy(t *testing.T, to byte, spi int, mark uint32) {
	single := func(last byte) *net.IPNet { return &net.IPNet{IP: underlayAddr(last), Mask: net.CIDRMask(32, 32)} }
	require.NoError(t, netlink.XfrmPolicyAdd(&netlink.XfrmPolicy{
		Src: single(1), Dst: single(to), Proto: unix.IPPROTO_UDP, Dir: netlink.XFRM_DIR_OUT, Mark: &netlink.XfrmMark{Value: mark, Mask: mark},
		Tmpls: []netlink.XfrmPolicyTmpl{{
			Src: underlayAddr(1), Dst: underlayAddr(to), Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT, Spi: spi,
		}},
	}))
}

func TestEncryptionOfWeaveNetIsRemoved(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	const weaveIn, weaveOut, ofIKE, manual = 0x101, 0x102, 0x103, 0x104
	for _, c := range []struct {
		name         string
		previous     Mode // of our own previous run
		policy       bool // Weave Net was killed
		associations []int
		tunnels      []uint16
	}{
		{name: "killed", policy: true, associations: []int{ofIKE, manual}},
		{name: "stopped after an earlier crash", associations: []int{ofIKE, manual}},
		{name: "replaced by an earlier run", previous: ModeBridged, policy: true, associations: []int{ofIKE, manual}, tunnels: []uint16{7784}},
		{name: "no sign of Weave Net", previous: ModeBridged, associations: []int{weaveIn, weaveOut, ofIKE, manual}, tunnels: []uint16{7784}},
	} {
		host, err := labtest.New(t).Host("host")
		require.NoError(t, err)
		require.NoError(t, host.Do(func() error {
			return withDatapaths(func(ctx context.Context, conn *odp.Conn) error {
				_, err := device.EnsureBridge(device.Bridge{Name: "weave", MTU: 1376})
				require.NoError(t, err)
				_, err = device.EnsurePair(device.Pair{Bridge: "weave", Inner: "vethwe-bridge", Outer: "vethwe-datapath", MTU: 1376})
				require.NoError(t, err)
				dp, err := conn.CreateDatapath(ctx, odp.DatapathSpec{Name: "datapath"})
				require.NoError(t, err)
				// A peer with another port has a tunnel that our own guard does not cover.
				_, err = conn.CreateVport(ctx, dp.Index, odp.VportSpec{Name: "vxlan-7784", Type: odp.VXLAN, DstPort: 7784})
				require.NoError(t, err)
				addAssociation(t, 2, 1, weaveIn, 0)
				addAssociation(t, 1, 2, weaveOut, 0)
				addAssociation(t, 1, 3, ofIKE, 7)
				addAssociation(t, 1, 4, manual, 0)
				addPolicy(t, 4, manual, 1)
				if c.policy {
					addPolicy(t, 2, weaveOut, 0x20000)
				}

				var b Bridge
				require.NoError(t, b.Open(Config{
					Name: DefaultBridge, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, MaxPortMACs: -1, Wiring: Wiring{Mode: c.previous},
					Save: func(Wiring) error { return nil }, Ports: func() []string { return []string{"container"} },
				}, NewReconciler(slog.New(slog.DiscardHandler))))

				associations, err := netlink.XfrmStateList(netlink.FAMILY_V4)
				require.NoError(t, err)
				var spis []int
				for _, a := range associations {
					spis = append(spis, a.Spi)
				}
				require.ElementsMatch(t, c.associations, spis, c.name)
				policies, err := netlink.XfrmPolicyList(netlink.FAMILY_V4)
				require.NoError(t, err)
				require.Len(t, policies, 1, c.name)
				require.Equal(t, manual, policies[0].Tmpls[0].Spi, c.name)
				tunnels, err := fastdp.TunnelPorts(ctx, conn, dp.Index)
				require.NoError(t, err)
				require.ElementsMatch(t, c.tunnels, tunnels, c.name)
				return b.Close()
			})
		}))
	}
}
