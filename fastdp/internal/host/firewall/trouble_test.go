package firewall

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
)

func TestTriage(t *testing.T) {
	bridged := Trouble{Subject: traffic.SubjectBridged}
	routed := Trouble{Subject: traffic.SubjectRouted}
	dns := Trouble{Subject: traffic.SubjectDNS}
	undecided := Trouble{Subject: traffic.SubjectUndecided}
	forwarding4 := Trouble{Subject: traffic.SubjectForwarding4}
	forwarding6 := Trouble{Subject: traffic.SubjectForwarding6}
	failure := Trouble{Subject: traffic.SubjectOther, Text: "an error that mentions " + string(traffic.ToDNS)}
	all := []Trouble{bridged, routed, dns, undecided, forwarding4, forwarding6, failure}

	problems, warnings := Triage(all, Needs{})
	require.Equal(t, []Trouble{bridged, failure}, problems)
	require.Equal(t, []Trouble{routed, undecided, forwarding4, forwarding6}, warnings)

	problems, warnings = Triage(all, Needs{Default: Routing{IPv4: true}, DNS: true})
	require.Equal(t, []Trouble{bridged, routed, forwarding4, failure}, problems)
	require.Equal(t, []Trouble{dns, undecided, forwarding6}, warnings)

	// A rule for one kind of network does not affect the containers in the other kind.
	named := Trouble{Subject: traffic.SubjectRouted, Named: true}
	all = []Trouble{routed, named, forwarding6}
	problems, _ = Triage(all, Needs{Default: Routing{IPv4: true}})
	require.Equal(t, []Trouble{routed}, problems)
	problems, _ = Triage(all, Needs{Named: Routing{IPv6: true}})
	require.Equal(t, []Trouble{named, forwarding6}, problems)

	// A host that is exposed only in named networks need not forward.
	all = []Trouble{{Subject: traffic.SubjectForwarding4, Named: true}, {Subject: traffic.SubjectForwarding6, Named: true}}
	problems, warnings = Triage(all, Needs{Named: Routing{IPv4: true}})
	require.Empty(t, problems)
	require.Equal(t, all[:1], warnings)
}
