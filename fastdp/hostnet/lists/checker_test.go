package lists

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// The kernel would accept most of these updates, and then allow every connection of the subject.
func TestCheckerRefuses(t *testing.T) {
	addr := netip.MustParseAddr("10.32.0.1")
	other := netip.MustParseAddr("10.32.0.2")
	mapped := netip.MustParseAddr("::ffff:10.32.0.2")
	valid := acl.Update{
		Reset:         true,
		AddedChains:   []acl.Chain{{ID: 1}, {ID: 2}, {ID: 3, Tier: 2}},
		AddedSubjects: []acl.Subject{{Addr: addr, Chain: 1}},
	}

	for want, u := range map[string]acl.Update{
		"subject 10.32.0.2: chain 7 does not exist": {AddedSubjects: []acl.Subject{{Addr: other, Chain: 7}}},
		"subject 10.32.0.1: chain 1 does not exist": {RemovedChains: []acl.Chain{{ID: 1}}},
		"chain 3: chain 2 does not exist":           {RemovedChains: []acl.Chain{{ID: 2}}},
		"chain 4: chain 9 does not exist":           {AddedChains: []acl.Chain{{ID: 4, Tier: 2, Next: 9}}},
		"subject ::ffff:10.32.0.2: IPv4-mapped":     {AddedSubjects: []acl.Subject{{Addr: mapped, Chain: 1}}},
		"member ::ffff:10.32.0.2: IPv4-mapped":      {AddedMembers: []acl.Member{{Addr: mapped}}},
		"missing address":                           {AddedSubjects: []acl.Subject{{Chain: 1}}},
		"grouping 2":                                {AddedMembers: []acl.Member{{Addr: other, Grouping: 2}}},
	} {
		var c checker
		require.NoError(t, c.admit(valid))
		require.ErrorContains(t, c.admit(u), want)

		removal := acl.Update{RemovedSubjects: valid.AddedSubjects, RemovedChains: valid.AddedChains}
		require.ErrorContains(t, c.admit(removal), "must be a reset")
		require.NoError(t, c.admit(valid))
		require.NoError(t, c.admit(removal))
	}
}
