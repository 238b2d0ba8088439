package device_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/host/device"
)

func TestHostReaches(t *testing.T) {
	host := device.HostRouting{Routes: []device.HostRoute{
		{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Usable: true},
		{Prefix: netip.MustParsePrefix("192.168.7.0/24"), Usable: true},
		{Prefix: netip.MustParsePrefix("192.168.8.0/24")},
		{Prefix: netip.MustParsePrefix("fd07::/64"), Usable: true},
	}}
	for subnet, want := range map[string][2]bool{
		"192.168.7.5/32": {true, true},
		"192.168.0.0/16": {true, true},
		"192.168.8.0/24": {false, false},
		"172.16.0.0/12":  {true, false},
		"0.0.0.0/0":      {true, false},
		"::/0":           {false, false},
	} {
		reaches, specific := host.Reaches(netip.MustParsePrefix(subnet))
		require.Equal(t, want, [2]bool{reaches, specific}, subnet)
	}
}
