package firewall

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnchangedWorkloadDoesNotWaitForAnInspection(t *testing.T) {
	own, floating := netip.MustParsePrefix("10.32.0.2/32"), netip.MustParsePrefix("10.32.0.9/32")
	var k Keeper
	k.SetWorkload("web", Workload{Sources: []netip.Prefix{own, floating}})
	k.workloads.settle()
	k.restricts.Store(true)

	// These calls would block for ever if they needed the lock.
	k.mu.Lock()
	defer k.mu.Unlock()
	k.SetWorkload("web", Workload{Sources: []netip.Prefix{floating, own}})
	k.SetWorkload("unknown", Workload{})

	require.True(t, k.workloads.put("web", Workload{}))
	require.True(t, k.workloads.put("web", Workload{Sources: []netip.Prefix{own, floating}}), "it must cancel the removal")
	require.Zero(t, k.workloads.settle())
}
