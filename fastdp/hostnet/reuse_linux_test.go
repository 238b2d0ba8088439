package hostnet_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// track creates a conntrack entry from a client to a service address, which is translated to server.
func track(t *testing.T, port uint16, client, service, server string) {
	t.Helper()
	ip := func(s string) []byte { return netip.MustParseAddr(s).AsSlice() }
	family := netlink.FAMILY_V4
	if len(ip(client)) == 16 {
		family = netlink.FAMILY_V6
	}
	require.NoError(t, netlink.ConntrackCreate(netlink.ConntrackTable, netlink.InetFamily(family), &netlink.ConntrackFlow{
		FamilyType: uint8(family), TimeOut: 600,
		Forward: netlink.IPTuple{Protocol: 17, SrcIP: ip(client), DstIP: ip(service), SrcPort: port, DstPort: 53},
		Reverse: netlink.IPTuple{Protocol: 17, SrcIP: ip(server), DstIP: ip(client), SrcPort: 53, DstPort: port},
	}))
	t.Cleanup(func() { require.NoError(t, netlink.ConntrackTableFlush(netlink.ConntrackTable)) })
}

// tracked returns the client ports of the entries that track has created.
func tracked(t *testing.T) (ports []int) {
	flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_ALL)
	require.NoError(t, err)
	for _, f := range flows {
		if f.Forward.DstPort == 53 && f.Forward.SrcPort < 10 { // other tests leave DNS queries from ephemeral ports
			ports = append(ports, int(f.Forward.SrcPort))
		}
	}
	return ports
}

func TestReusedAddressHasNoConnections(t *testing.T) {
	h, _ := start(t, hostnet.Config{IPv6: true})
	a := hostnet.Attachment{Port: "vethwereused", NetNS: newNetNS(t).Path(), Addresses: prefixes("10.32.0.2/12", "fd00::2/64")}
	track(t, 1, "10.32.0.9", "10.32.0.3", "10.32.0.3")
	trackOldOwner := func() {
		track(t, 2, "10.32.0.9", "10.32.0.2", "10.32.0.2")
		track(t, 3, "10.32.0.2", "192.0.2.1", "192.0.2.1")
		track(t, 4, "10.32.0.9", "10.96.0.10", "10.32.0.2")
		track(t, 5, "fd00::9", "fd00::2", "fd00::2")
	}
	attach := func() {
		_, err := h.Attach(t.Context(), a)
		require.NoError(t, err)
	}

	trackOldOwner()
	attach()
	require.Equal(t, []int{1}, tracked(t), "new interface")
	trackOldOwner()
	attach()
	require.Len(t, tracked(t), 5, "a repeated call keeps the container's own connections")
	a.Addresses = append(a.Addresses, prefixes("10.32.0.3/12")...)
	attach()
	require.ElementsMatch(t, []int{2, 3, 4, 5}, tracked(t), "additional address")

	require.NoError(t, h.Detach(t.Context(), a.Port))
	_, err := h.Prepare(t.Context(), a)
	require.NoError(t, err)
	require.Empty(t, tracked(t), "interface for a runtime")

	trackOldOwner()
	track(t, 1, "10.32.0.9", "10.32.0.3", "10.32.0.3")
	h.ObserveClaim(vswitch.Claim{Addr: netip.MustParseAddr("10.32.0.3"), MAC: overlay.MAC{2}, Peer: 7}) // first seen
	h.ObserveClaim(vswitch.Claim{Addr: a.Addresses[0].Addr(), MAC: overlay.MAC{4}, Peer: 7, PreviousMAC: overlay.MAC{6}, PreviousPeer: 7})
	h.ObserveClaim(vswitch.Claim{Addr: a.Addresses[1].Addr(), MAC: overlay.MAC{4}, Peer: 7, PreviousMAC: overlay.MAC{4}, PreviousPeer: 8})
	eventually(t, "reuse on another host", func() bool { return len(tracked(t)) <= 2 })
	require.ElementsMatch(t, []int{1, 4}, tracked(t))
}
