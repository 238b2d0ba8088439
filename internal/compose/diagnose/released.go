package diagnose

import (
	"strings"

	"github.com/overweave/overweave/internal/host/firewall"
)

// ReleasedTrouble adds the subject to a text about the firewall. Up to release 0.7, daemons report
// only the text. Their wording can no longer change, so this file has its own copy of it.
func ReleasedTrouble(text string) firewall.Trouble {
	subject := firewall.SubjectOther
	switch {
	case strings.HasPrefix(text, "cannot tell whether the firewall accepts "):
		subject = firewall.SubjectUndecided
	case strings.HasPrefix(text, "the host does not forward IP packets"):
		subject = firewall.SubjectForwarding4
	case strings.HasPrefix(text, "the host does not forward IPv6 packets"):
		subject = firewall.SubjectForwarding6
	case strings.Contains(text, "traffic between containers"):
		subject = firewall.SubjectBridged
	case strings.Contains(text, "traffic from containers to other networks"):
		subject = firewall.SubjectRouted
	case strings.Contains(text, "DNS queries from containers"):
		subject = firewall.SubjectDNS
	}
	return firewall.Trouble{Subject: subject, Text: text}
}

// ReleasedTroubles applies [ReleasedTrouble] to each text.
func ReleasedTroubles(texts []string) (list []firewall.Trouble) {
	for _, text := range texts {
		list = append(list, ReleasedTrouble(text))
	}
	return list
}
