package bridged

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// TestDeviceBroughtUpBeforeItsLabel leaves a receiver as a network manager does if it is quicker than the
// Driver: up and without an alias. The same device of another program, which has no anchor, is refused.
func TestDeviceBroughtUpBeforeItsLabel(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		require.NoError(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br"}}))
		require.NoError(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "anchor"}, PeerName: "other"}))
		k, err := openUnwatched(Config{Bridge: "br", UserPort: "none", Anchor: "anchor", Port: 6784, MTU: 1376}, ignore{})
		require.NoError(t, err)
		defer k.close()
		update := func() error {
			_, err := k.read(true)
			require.NoError(t, err)
			_, err = k.write(plan{})
			return err
		}
		require.NoError(t, update())
		link, err := netlink.LinkByName("vxlan-6784")
		require.NoError(t, err)
		require.NoError(t, netlink.LinkSetNoMaster(link))
		require.NoError(t, netlink.LinkSetAlias(link, ""))
		require.NoError(t, update())
		d, err := k.rtnl.device("vxlan-6784")
		require.NoError(t, err)
		require.True(t, k.ready(d))
		require.Equal(t, "overweave br vxlan-6784", d.alias)

		require.NoError(t, netlink.LinkDel(link))
		foreign := &netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Name: "vxlan-6784"}, FlowBased: true, Port: 6784}
		require.NoError(t, netlink.LinkAdd(foreign))
		require.NoError(t, netlink.LinkSetUp(foreign))
		require.EqualError(t, update(), "VXLAN device vxlan-6784: create: netlink receive: file exists")
		return nil
	}))
}

// TestSenderOfEarlierRelease checks that a sender without the range of source ports is replaced once.
func TestSenderOfEarlierRelease(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		p := Path{Local: netip.MustParseAddr("192.0.2.1"), Remote: netip.MustParseAddr("192.0.2.2"), Port: 6784}
		old := &netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Name: senderName("br", p.Local)}, SrcAddr: p.Local.AsSlice(), Port: 4000}
		require.NoError(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br"}}))
		require.NoError(t, netlink.LinkAdd(old))
		require.NoError(t, netlink.LinkSetAlias(old, aliasPrefix("br")+old.Name))
		k, err := openUnwatched(Config{Bridge: "br", UserPort: "none", Port: p.Port, MTU: 1376}, ignore{})
		require.NoError(t, err)
		defer k.close()
		update := func() int {
			_, err := k.read(true)
			require.NoError(t, err)
			s, err := k.write(plan{paths: map[Path]bool{p: true}})
			require.NoError(t, err)
			return s.Senders[p.Local]
		}
		index := update()
		require.NotEqual(t, old.Index, index)
		require.Equal(t, index, update())
		return nil
	}))
}
