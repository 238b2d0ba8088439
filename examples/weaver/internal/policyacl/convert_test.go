package policyacl

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

var first, last = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.9")

// A field that the conversion drops would widen or narrow a policy without any error.
func TestUpdateKeepsEveryField(t *testing.T) {
	ports := acl.PortRange{Protocol: allow.UDP, First: 53, Last: 54}
	subject := acl.Subject{Addr: first, Direction: acl.Egress, Chain: 1, ToNode: true}
	member := acl.Member{Addr: last, Grouping: 1, Class: 2}
	shared := acl.Chain{
		ID: 3, Blocks: []acl.Block{{First: first, Last: last, Ports: ports}}, Groupings: [2]bool{true, false},
		Steps: []acl.Step{}, Shared: true, FirstPort: 53, LastPort: 54,
	}
	tiered := acl.Chain{
		ID: 4, Direction: acl.Egress, Blocks: []acl.Block{}, Tier: 5, Next: 6, Both: true,
		Steps: []acl.Step{{Match: shared, Action: acl.Deny}}, IPv6: true,
	}
	want := acl.Update{
		Reset:           true,
		RemovedSubjects: []acl.Subject{subject},
		AddedSubjects:   []acl.Subject{subject, subject},
		RemovedMembers:  []acl.Member{member},
		AddedMembers:    []acl.Member{member, member},
		RemovedChains:   []acl.Chain{shared},
		AddedChains:     []acl.Chain{tiered},
		AddedEntries:    []acl.Entry{{Chain: 3, Class: 2, Ports: ports}},
	}

	// The types of both packages have the same fields.
	var u policy.Update
	encoded, err := json.Marshal(want)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(encoded, &u))

	require.Equal(t, want, Update(u))
}

func TestConnectionKeepsEveryField(t *testing.T) {
	got := Connection(allow.Connection{Source: first, Destination: last, Protocol: allow.TCP, Port: 80})
	require.Equal(t, policy.Connection{Source: first, Destination: last, Protocol: policy.TCP, Port: 80}, got)
}
