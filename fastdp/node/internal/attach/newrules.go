package attach

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/compose/nodeext"
)

// checkNewRules refuses the requested access rules that can never match. It accepts the rules that the workload
// has already, so that a start script keeps working with a list that an earlier release has accepted.
func checkNewRules(ctx context.Context, known, requested workload.Identity) error {
	if nodeext.HasStoredLists(ctx) {
		return nil
	}

	if err := requested.AllowFrom.CheckNew(known.AllowFrom); err != nil {
		return fmt.Errorf("allow-from: %w", err)
	}
	if err := requested.AllowTo.CheckNew(known.AllowTo); err != nil {
		return fmt.Errorf("allow-to: %w", err)
	}

	added := addedRules(known.AllowFrom, requested.AllowFrom)
	if added == nil {
		return nil
	}
	if i := slices.IndexFunc(added.Rules, isForGroups); i >= 0 {
		return fmt.Errorf("allow-from: invalid rule %q: it can never match, because no client has a multicast address; "+
			"a workload receives multicast only without an allow-from list", added.Rules[i])
	}
	return nil
}

// isForGroups reports whether all addresses of a rule are multicast groups.
func isForGroups(r allow.Rule) bool {
	groups := netip.MustParsePrefix("224.0.0.0/4")
	if r.Prefix.Addr().Is6() {
		groups = netip.MustParsePrefix("ff00::/8")
	}
	return groups.Contains(r.Prefix.Addr()) && r.Prefix.Bits() >= groups.Bits()
}
