package lists

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
)

var subject, peer = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")

// A repair writes the copy, so anything that it keeps for too long would allow traffic again.
func TestCopyOfRulesForgetsWhatWasRemoved(t *testing.T) {
	added := acl.Update{
		AddedSubjects: []acl.Subject{{Addr: subject, Chain: 1}},
		AddedMembers:  []acl.Member{{Addr: peer, Class: 2}},
		AddedChains:   []acl.Chain{{ID: 1}},
		AddedEntries:  []acl.Entry{{Chain: 1, Class: 2}},
	}
	removed := acl.Update{RemovedSubjects: added.AddedSubjects, RemovedMembers: added.AddedMembers, RemovedChains: added.AddedChains}

	for _, removal := range []acl.Update{removed, {Reset: true}} {
		r := newRules()
		r.apply(added)
		want := added
		want.Reset = true
		require.Equal(t, want, r.all())

		r.apply(removal)
		r.apply(acl.Update{AddedChains: added.AddedChains})
		require.Equal(t, acl.Update{Reset: true, AddedChains: added.AddedChains}, r.all())
	}
}

func TestRestrictionsOfPorts(t *testing.T) {
	f := &Gate{rules: newRules(), demanded: map[string]gate.Restriction{}}
	f.rules.apply(acl.Update{AddedSubjects: []acl.Subject{{Addr: subject, Direction: acl.Ingress}, {Addr: subject, Direction: acl.Egress}}})

	require.NoError(t, f.Reset([]acl.Endpoint{
		{Port: "isolated", Addrs: []netip.Addr{subject}},
		{Port: "denied peer", Addrs: []netip.Addr{subject}, OpenIngress: true},
		{Port: "half known", Addrs: []netip.Addr{subject, peer}},
		{Port: "no address"},
	}))
	require.Equal(t, map[string]gate.PortChange{
		"isolated":    {Restriction: gate.Restriction{Guarded: true, Sent: true, Received: true}},
		"denied peer": {Restriction: gate.Restriction{Guarded: true, Sent: true}},
		"half known":  {Restriction: gate.Restriction{Guarded: true}},
		"no address":  {Restriction: gate.Restriction{Guarded: true}},
	}, f.takePortChanges(), "nothing has been passed to the gate before the first Apply")

	require.NoError(t, f.Delete("isolated"))
	require.Equal(t, map[string]gate.PortChange{"isolated": {}}, f.takePortChanges())
}

func TestReviewEndsDeniedConnections(t *testing.T) {
	var flow gate.Flow
	denied := func(c allow.Connection) bool { return c.Port == 22 }
	require.Equal(t, gate.Keep, fateOf(flow, denied))

	flow.Port = 22
	require.Equal(t, gate.End, fateOf(flow, denied))
}
