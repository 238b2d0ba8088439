package hostnet_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// An exposedHost has a LAN, and a container that it has not attached, like the containers of other hosts.
type exposedHost struct {
	*hostnet.Host
	stop        func()
	lan, remote *lab.Namespace
}

var (
	masquerading = hostnet.Exposure{Addresses: prefixes("10.32.0.1/24", "fd00:32::1/64"), Masquerade: true}
	onLAN        = []string{"198.51.100.5:80", "[fd07::5]:80"}
	onOverlay    = []string{"10.32.0.9:80", "[fd00:32::9]:80"}
)

func startExposedHost(t *testing.T, c hostnet.Config) *exposedHost {
	x := &exposedHost{lan: addNetwork(t, "lan", "198.51.100.1/24", "198.51.100.5/24"), remote: newNetNS(t)}
	ip(t, nil, "addr add fd07::1/64 dev lan nodad")
	ip(t, x.lan, "addr add fd07::5/64 dev eth0 nodad", "route add ::/0 via fd07::1")
	listen(t, x.lan, ":80")

	x.run(t, c)
	enableForwarding(t)

	ip(t, nil, "link add remote up master weave type veth peer name eth0 netns "+x.remote.Path())
	t.Cleanup(func() { require.NoError(t, device.RemovePair("remote")) })
	ip(t, x.remote, "link set eth0 up", "addr add 10.32.0.9/24 dev eth0", "addr add fd00:32::9/64 dev eth0 nodad",
		"route add default via 10.32.0.1", "route add ::/0 via fd00:32::1")
	listen(t, x.remote, ":80")

	for _, addr := range append(onLAN, onOverlay...) {
		eventually(t, "the host reaches "+addr, func() bool { return connects(nil, addr) })
	}
	return x
}

func (x *exposedHost) run(t *testing.T, c hostnet.Config) {
	c.IPv6 = true
	x.Host, x.stop = start(t, c, func(h *hostnet.Host) { require.NoError(t, h.Expose(masquerading)) })
}

// plugIn attaches a container with a default route via the host.
func (x *exposedHost) plugIn(t *testing.T, a hostnet.Attachment) *lab.Namespace {
	ns := newNetNS(t)
	a.NetNS = ns.Path()
	if a.Addresses != nil {
		a.Gateway = netip.MustParseAddr("10.32.0.1")
	}

	_, err := x.Attach(t.Context(), a)
	require.NoError(t, err)
	return ns
}

func TestExposedHostIsNoRouter(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	docker := addNetwork(t, "docker0", "172.17.0.1/16", "172.17.0.2/16")
	x := startExposedHost(t, hostnet.Config{AllowDockerBridge: true})

	eventually(t, "Docker's bridge is admitted", func() bool { return connects(docker, onOverlay[0]) })
	require.Empty(t, x.Status().Firewall.Refused)

	// An IPv6 router cannot resolve its neighbours before its link-local address is ready, so the paths are opened first.
	paths := map[*lab.Namespace][]string{x.lan: onOverlay, x.remote: onLAN}
	router := masquerading
	router.Restrictions.Lifted = true
	require.NoError(t, x.Expose(router))
	for from, addrs := range paths {
		for _, addr := range addrs {
			eventually(t, "a router forwards to "+addr, func() bool { return connects(from, addr) })
		}
	}

	router.Restrictions.InboundOnly = true
	require.NoError(t, x.Expose(router))
	require.True(t, connects(x.lan, onOverlay[0]))
	require.False(t, connects(x.remote, onLAN[0]))
	require.True(t, x.Status().Firewall.Inbound)

	require.NoError(t, x.Expose(masquerading))
	for from, addrs := range paths {
		for _, addr := range addrs {
			require.False(t, connects(from, addr), addr)
		}
	}

	// A change of another program's rules causes an inspection.
	nfttest.Run(t, nil, "add table inet other; delete table inet other")
	eventually(t, "the clients are reported", func() bool { return len(x.Status().Firewall.Refused) == 4 })
	require.Contains(t, x.Status().Firewall.Refused, netip.MustParseAddr("198.51.100.5"))

	// A container takes a detour via the host, with an address outside the overlay.
	server, err := x.plugIn(t, hostnet.Attachment{Port: "web", Addresses: prefixes("10.32.0.2/24")}).ListenPacket("udp4", ":7000")
	require.NoError(t, err)
	defer server.Close()
	ip(t, nil, "route add 203.0.113.9 via 10.32.0.9") // for the reverse path filter
	ip(t, x.remote, "addr add 203.0.113.9/32 dev eth0", "route add 10.32.0.2 via 10.32.0.1")
	client, err := x.remote.ListenPacket("udp4", "203.0.113.9:7000")
	require.NoError(t, err)
	defer client.Close()
	eventually(t, "it does not pass for the host", func() bool { return deliver(t, client, server, "10.32.0.2") == "203.0.113.9" })

	nfttest.Run(t, nil, "table ip publish { chain c { type nat hook prerouting priority -100; tcp dport 8080 dnat to 10.32.0.9:80; }; }")
	defer nfttest.Run(t, nil, "delete table ip publish")
	eventually(t, "a published port works", func() bool { return connects(x.lan, "198.51.100.1:8080") })
}

func TestRestrictedHostKnowsItsWorkloads(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	x := startExposedHost(t, hostnet.Config{})

	attachments := []hostnet.Attachment{
		{Port: "plain", Addresses: prefixes("10.32.0.2/24")},
		{Port: "router", Addresses: prefixes("10.32.0.3/24"), Router: true},
		{Port: "floating", Addresses: prefixes("10.32.0.4/24"), AllowAddresses: prefixes("10.32.0.40/32")},
		{Port: "nested", Addresses: prefixes("10.32.0.5/24"), AllowAddresses: prefixes("10.32.0.128/26", "fd00:32::100/120")},
		{Port: "bare"},
	}
	sources := map[string]string{"router": "172.30.0.2", "floating": "10.32.0.40", "nested": "10.32.0.130", "bare": "10.32.0.60"}
	ip(t, nil, "route add 172.30.0.0/24 via 10.32.0.3")
	workloads := map[string]*lab.Namespace{}
	for _, a := range attachments {
		ns := x.plugIn(t, a)
		if source, found := sources[a.Port]; found {
			ip(t, ns, "addr add "+source+"/24 dev ethwe", "route replace default via 10.32.0.1 src "+source)
		}
		workloads[a.Port] = ns
	}

	requireWayOut := func() {
		t.Helper()
		for port, ns := range workloads {
			eventually(t, port, func() bool { return connects(ns, onLAN[0]) })
		}
		require.NotContains(t, nfttest.Run(t, nil, "list set inet overweave-weave refused4"), "elements", "a packet was refused")
	}
	requireWayOut()

	// The standby of a floating address comes and goes.
	x.plugIn(t, hostnet.Attachment{Port: "standby", Addresses: prefixes("10.32.0.6/24"), AllowAddresses: prefixes("10.32.0.40/32")})
	require.NoError(t, x.Detach(t.Context(), "standby"))
	requireWayOut()
	require.Zero(t, x.Status().Firewall.Repairs)

	x.stop()
	x.run(t, hostnet.Config{Attached: attachments})
	requireWayOut()
	nfttest.Reload(t, nil)

	// A container of another host is inside a declared subnet, and then takes the router's MAC address.
	x.plugIn(t, hostnet.Attachment{Port: "broad", Addresses: prefixes("10.32.0.7/24"), AllowAddresses: prefixes("10.32.0.0/24")})
	require.False(t, connects(x.remote, onLAN[0]))
	require.NoError(t, x.Detach(t.Context(), "broad"))
	mac, err := device.PeerMAC("router")
	require.NoError(t, err)
	ip(t, workloads["router"], "link set ethwe down")
	ip(t, x.remote, "link set eth0 address "+mac.String())
	ip(t, nil, "neigh flush dev weave")
	eventually(t, "the host follows the new MAC address", func() bool { return connects(nil, onOverlay[0]) })
	require.False(t, connects(x.remote, onLAN[0]))

	// Another program has connected a container. The first Expose may have a list from before the allocation.
	x.AddWorkload(netip.MustParseAddr("10.32.0.9"))
	require.True(t, connects(x.remote, onLAN[0]))
	for _, stays := range []bool{true, false} {
		require.NoError(t, x.Expose(masquerading))
		require.Equal(t, stays, connects(x.remote, onLAN[0]))
	}

	// The address moves to another host.
	require.NoError(t, x.Detach(t.Context(), "plain"))
	ip(t, x.remote, "addr add 10.32.0.2/24 dev eth0", "route replace default via 10.32.0.1 src 10.32.0.2")
	ip(t, nil, "neigh flush dev weave")
	require.False(t, connects(x.remote, onLAN[0]))
}
