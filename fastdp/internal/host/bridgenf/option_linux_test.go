package bridgenf

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestSetIsQuiet guards against a loop: a notification about the bridge wakes the repairs, which call Set.
func TestSetIsQuiet(t *testing.T) {
	if !labtest.RequireKernel(t, lab.BridgeNetfilter) {
		return
	}
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	updates, done := make(chan netlink.LinkUpdate, 16), make(chan struct{})
	defer close(done)
	bridge, on := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}, Options{IPv4: true, IPv6: true}
	require.NoError(t, host.Do(func() error {
		// Only a bridge that is up causes notifications about its options.
		return errors.Join(netlink.LinkAdd(bridge), netlink.LinkSetUp(bridge), Set("br0", on), netlink.LinkSubscribe(updates, done),
			Set("br0", on), Set("br0", on), Set("br0", on), netlink.LinkSetAlias(bridge, "end"))
	}))
	count := 0
	for (<-updates).Attrs().Alias != "end" {
		count++
	}
	require.LessOrEqual(t, count, 1, "only the carrier's state may arrive late")
}
