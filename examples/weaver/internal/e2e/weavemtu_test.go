package e2e

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestNewHostAmongLargeMTUs adds a host with the default MTU to a cluster of Weave Net without fast datapath.
func TestNewHostAmongLargeMTUs(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := newWeaveCluster(t, 2)
	old, fresh := hosts[0], hosts[1]
	old.runWeaveNet()
	require.NoError(t, fresh.Do(func() error {
		return errors.Join(device.RemovePair(device.HostName("1234")), device.RemovePair("vethwe-bridge"), device.RemoveBridge("weave"))
	}))
	fresh.start(append([]string{"--import", fresh.file}, fresh.peers...)...)
	fresh.addr = fresh.attach(api.AttachRequest{NetNS: fresh.container.Path(), ID: "fresh"}).Addresses[0]
	require.Equal(t, 1376, fresh.report().Bridge.MTU)
	fresh.awaitOverlay("sleeve")
	check := func() string {
		out, _, _ := fresh.weaver("check")
		return out
	}
	require.Contains(t, check(), "may have an MTU of 65535")

	// Datagrams between the two MTUs have the don't-fragment bit at first, and longer datagrams never have it.
	m := &migration{t: t}
	m.sendDatagrams(old, fresh)
	m.sendDatagrams(fresh, old)
	require.Regexp(t, `warning .* has sent a packet of \d+ bytes, but the MTU is 1376 here`, check())
}
