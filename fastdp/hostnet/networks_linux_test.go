package hostnet_test

import (
	"net/netip"
	"os"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var allNetworks = netip.MustParsePrefix("10.32.0.0/12")

func TestNetworksSurviveRestarts(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	c := hostnet.Config{Networks: allNetworks, SpoofGuard: true}
	h, stop := start(t, c)
	require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
	namespaces := map[string]*lab.Namespace{"10.33.0": newNetNS(t), "10.34.0": newNetNS(t)}
	configure := func() {
		for net, ns := range namespaces {
			subnet := netip.MustParsePrefix(net + ".0/24")
			_, _, err := h.ExposeNetwork(t.Context(), subnet, prefixes(net+".1/24"))
			require.NoError(t, err)
			_, err = h.Attach(t.Context(), hostnet.Attachment{
				Port: "p" + net, NetNS: ns.Path(), Network: subnet, Addresses: prefixes(net + ".2/24"), Gateway: subnet.Addr().Next(),
			})
			require.NoError(t, err)
		}
	}
	check := func() {
		t.Helper()
		eventually(t, "the host reaches a member", func() bool { return connects(nil, "10.34.0.2:80") })
		require.False(t, connects(namespaces["10.33.0"], "10.34.0.2:80"), "the host routes between networks")
	}
	configure()
	listen(t, namespaces["10.34.0"], ":80")
	_, err := h.Prepare(t.Context(), hostnet.Attachment{Port: "prepared", Interface: "waiting"})
	require.NoError(t, err)
	before, err := h.Ports()
	require.NoError(t, err)
	require.Len(t, before, 5)

	stop()
	h, stop = start(t, c)
	after, err := h.Ports()
	require.NoError(t, err)
	require.Equal(t, before, after)
	check()
	configure()

	stop()
	conn, err := nftables.New()
	require.NoError(t, err)
	conn.FlushRuleset()
	require.NoError(t, conn.Flush())
	h, _ = start(t, c)
	configure()
	check()
}

func TestMissingNetworkIsRefused(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	c := hostnet.Config{Networks: allNetworks}
	h, stop := start(t, c)
	member := hostnet.Attachment{Port: "member", NetNS: newNetNS(t).Path(), Network: shop, Addresses: prefixes("10.33.0.2/24")}
	forgotten := hostnet.Attachment{Port: "forgotten", NetNS: newNetNS(t).Path(), Addresses: prefixes("10.33.0.1/24")}
	try := func(a hostnet.Attachment) error {
		_, err := h.Attach(t.Context(), a)
		return err
	}

	require.NoError(t, try(forgotten), "the host knows no network yet")
	require.ErrorContains(t, try(member), "port forgotten has an address in the named network 10.33.0.0/24")
	require.NoError(t, h.Detach(t.Context(), forgotten.Port))

	require.NoError(t, try(member))
	require.ErrorContains(t, try(forgotten), "set Attachment.Network")
	_, err := h.Prepare(t.Context(), forgotten)
	require.ErrorContains(t, err, "set Attachment.Network")
	ports, err := h.Ports()
	require.NoError(t, err)
	require.Equal(t, []string{member.Port}, ports)

	// The network was removed, and its subnet has returned to the default network.
	require.NoError(t, h.Suspend(member.Port, true))
	require.NoError(t, try(forgotten))
	require.NoError(t, h.Detach(t.Context(), member.Port))

	// An adopted port must not keep a member from starting.
	stop()
	c.Attached = []hostnet.Attachment{forgotten}
	h, _ = start(t, c)
	require.NoError(t, try(member))
	require.Len(t, h.Status().Problems, 1)
}

func TestMissingNetworkIsReported(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	h, _ := start(t, hostnet.Config{Networks: allNetworks})
	attach(t, h, "ordinary", "10.32.0.1/12")
	_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "forgotten", NetNS: newNetNS(t).Path(), DefaultNetwork: true, Addresses: prefixes("10.33.0.1/24")})
	require.NoError(t, err)
	_, err = h.Attach(t.Context(), hostnet.Attachment{Port: "member", NetNS: newNetNS(t).Path(), Network: shop, Addresses: prefixes("10.33.0.2/24")})
	require.NoError(t, err)
	require.Len(t, h.Status().Problems, 1)
	require.Contains(t, h.Status().Problems[0], "port forgotten has an address in network 10.33.0.0/24")
	require.NoError(t, h.Detach(t.Context(), "forgotten"))
	require.Empty(t, h.Status().Problems)
}

func TestSuspendedPortStaysDown(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	h, _ := start(t, hostnet.Config{Networks: allNetworks})
	_, _, err := h.ExposeNetwork(t.Context(), shop, prefixes("10.33.0.1/24"))
	require.NoError(t, err)
	ns := newNetNS(t)
	member := hostnet.Attachment{Port: "member", NetNS: ns.Path(), Network: shop, Addresses: prefixes("10.33.0.2/24")}
	_, err = h.Attach(t.Context(), member)
	require.NoError(t, err)
	listen(t, ns, ":80")
	reachable := func() bool { return connects(nil, "10.33.0.2:80") }
	eventually(t, "the host reaches the member", reachable)

	require.NoError(t, h.Suspend("member", true))
	_, err = h.Attach(t.Context(), member)
	require.ErrorContains(t, err, "suspended")
	require.False(t, reachable())

	_, err = device.Configure(device.Settings{Name: "member"})
	require.NoError(t, err)
	eventually(t, "the port is down again", func() bool { return !reachable() })

	require.NoError(t, h.Suspend("member", false))
	eventually(t, "the member is back", reachable)
}
