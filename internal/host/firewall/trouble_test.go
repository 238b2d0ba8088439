package firewall

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTriage(t *testing.T) {
	bridged := Trouble{Subject: SubjectBridged}
	routed := Trouble{Subject: SubjectRouted}
	dns := Trouble{Subject: SubjectDNS}
	undecided := Trouble{Subject: SubjectUndecided}
	forwarding4 := Trouble{Subject: SubjectForwarding4}
	forwarding6 := Trouble{Subject: SubjectForwarding6}
	failure := Trouble{Subject: SubjectOther, Text: "an error that mentions " + string(ToDNS)}
	all := []Trouble{bridged, routed, dns, undecided, forwarding4, forwarding6, failure}

	problems, warnings := Triage(all, Needs{})
	require.Equal(t, []Trouble{bridged, failure}, problems)
	require.Equal(t, []Trouble{routed, undecided, forwarding4, forwarding6}, warnings)

	problems, warnings = Triage(all, Needs{Routing4: true, DNS: true})
	require.Equal(t, []Trouble{bridged, routed, forwarding4, failure}, problems)
	require.Equal(t, []Trouble{dns, undecided, forwarding6}, warnings)
}
