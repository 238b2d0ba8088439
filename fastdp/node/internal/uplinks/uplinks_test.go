package uplinks

import (
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/device"
)

func TestUplinkAddrs(t *testing.T) {
	links := []device.Link{
		{Index: 1, Name: "lo", Kind: "device", Up: true},
		{Index: 2, Name: "eth0", Kind: "device", Up: true},
		{Index: 3, Name: "down0", Kind: "device"},
		{Index: 4, Name: "br0", Kind: "bridge", Up: true},
		{Index: 5, Name: "docker0", Kind: "bridge", Up: true},
		{Index: 6, Name: "weave", Kind: "bridge", Up: true},
		{Index: 7, Name: "kube-ipvs0", Kind: "dummy", Up: true},
		{Index: 8, Name: "eth1", Kind: "device", Up: true, Master: 4},
		{Index: 9, Name: "veth1", Kind: "veth", Up: true, Master: 5},
		{Index: 10, Name: "eth2", Kind: "device", Up: true, Master: 6},
	}
	addrs := []netlink.Addr{{LinkIndex: 2, IPNet: &net.IPNet{IP: net.ParseIP("fe80::1")}}}
	for index := 1; index <= 7; index++ {
		addrs = append(addrs, netlink.Addr{LinkIndex: index, IPNet: &net.IPNet{IP: net.IPv4(10, 0, 0, byte(index))}})
	}
	require.Equal(t, "[10.0.0.2 10.0.0.4]", fmt.Sprint(uplinkAddrs(links, addrs, "weave")))
}
