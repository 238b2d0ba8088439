package firewall

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTriage(t *testing.T) {
	const bridged, routed, dns = "ufw drops " + string(Bridged), "ufw drops " + string(Routed), "ufw drops " + string(ToDNS)
	const undecided = Undecided + string(Bridged)
	all := []string{bridged, routed, dns, undecided, ForwardingDisabled, ForwardingDisabled6, "an error"}

	problems, warnings := Triage(all, Needs{})
	require.Equal(t, []string{bridged, "an error"}, problems)
	require.Equal(t, []string{routed, undecided, ForwardingDisabled, ForwardingDisabled6}, warnings)

	problems, warnings = Triage(all, Needs{Routing4: true, DNS: true})
	require.Equal(t, []string{bridged, routed, ForwardingDisabled, "an error"}, problems)
	require.Equal(t, []string{dns, undecided, ForwardingDisabled6}, warnings)
}
