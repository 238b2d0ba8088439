package e2e

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// stockGuest starts a guest that has Ethernet's default MTU, whatever the MTU of its TAP device.
func stockGuest(t *testing.T, host *lab.Namespace, tap, mac string, addrs ...netip.Prefix) *lab.Namespace {
	hardware, err := net.ParseMAC(mac)
	require.NoError(t, err)
	guest := labtest.TAPGuest(t, host, tap, hardware, addrs...)
	require.NoError(t, guest.Do(func() error {
		_, err := device.Configure(device.Settings{Name: "eth0", MTU: 1500})
		return err
	}))
	return guest
}

// scenarioGuests transfers data between two guests that ignore the overlay's MTU, without and with access lists.
func scenarioGuests(t *testing.T, c *pathCluster) {
	labtest.RequireTAP(t)
	c.awaitRoute(c.a, c.b)
	var guests [2]*lab.Namespace
	var atts [2]api.Attachment
	for _, list := range []string{"", "guest.weave.internal"} {
		for i, h := range []*pathHost{c.a, c.b} {
			atts[i] = h.attach(api.AttachRequest{ID: "guest", TAP: true, Names: []string{"guest"}, AllowFrom: list, AllowTo: list})
			if guests[i] == nil {
				guests[i] = stockGuest(t, h.Namespace, atts[i].Port, atts[i].MAC, atts[i].Addresses...)
			}
		}
		require.Equal(t, "46", families(atts[1].Addresses))
		for _, addr := range atts[1].Addresses {
			requireTransfer(t, guests[0], guests[1], addr.Addr())
		}
	}
}
