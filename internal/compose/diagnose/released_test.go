package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/host/firewall"
)

// TestFirewallSubject also checks that the present texts keep the words that released clients search.
func TestFirewallSubject(t *testing.T) {
	for text, want := range map[string]firewall.Subject{
		"ufw drops " + string(firewall.Bridged):       firewall.SubjectBridged,
		"ufw drops " + string(firewall.Routed):        firewall.SubjectRouted,
		"ufw drops " + string(firewall.ToDNS):         firewall.SubjectDNS,
		firewall.Undecided + string(firewall.Bridged): firewall.SubjectUndecided,
		firewall.ForwardingDisabled:                   firewall.SubjectForwarding4,
		firewall.ForwardingDisabled6:                  firewall.SubjectForwarding6,
		"an error":                                    firewall.SubjectOther,
	} {
		released := problem.FirewallBlocks.New("", "%s", text)
		require.Equal(t, want, FirewallSubject(released), text)

		s := Snapshot{FirewallWarnings: []firewall.Trouble{{Subject: firewall.SubjectOther, Text: text}}}
		require.Equal(t, firewall.SubjectOther, FirewallSubject(s.Problems()[0]), "a subject overrides the text")

		require.Empty(t, FirewallSubject(problem.RepairFailed.New("", "%s", text)))
	}
}
