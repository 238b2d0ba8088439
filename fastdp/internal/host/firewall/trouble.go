package firewall

import "github.com/overweave/overweave/fastdp/hostnet/traffic"

// Trouble is a rule, a setting or an error that may block the overlay's traffic.
type Trouble struct {
	Subject traffic.Subject
	Text    string // says how to remove the cause, if that is known
	Named   bool   // it concerns the host's interfaces in named networks, and not the default network
}

// subjectOf returns the subject of a rule that drops traffic of kind k.
func subjectOf(k traffic.Kind) traffic.Subject {
	switch k {
	case traffic.Bridged:
		return traffic.SubjectBridged
	case traffic.Routed:
		return traffic.SubjectRouted
	case traffic.ToDNS:
		return traffic.SubjectDNS
	}
	return traffic.SubjectOther
}

// Texts returns the text of each Trouble.
func Texts(list []Trouble) (texts []string) {
	for _, t := range list {
		texts = append(texts, t.Text)
	}
	return texts
}

// Needs says which services of an exposed host its containers use.
type Needs struct {
	Default, Named Routing // of the containers in the default network, and in named networks
	DNS            bool    // the host has a DNS server
}

// Routing says in which IP versions a container has its default route via the host.
type Routing struct{ IPv4, IPv6 bool }

// Triage sorts trouble into problems, which affect containers, and warnings. A host may be exposed
// only to serve DNS or to reach its containers, and then need not route.
func Triage(list []Trouble, needs Needs) (problems, warnings []Trouble) {
	for _, t := range list {
		if t.Subject == traffic.SubjectDNS && !needs.DNS {
			continue
		}

		// Hosts join named networks just to serve DNS, and the members often have a default route
		// just to reach the host. Disabled forwarding is therefore at most a warning there.
		if t.Named && (t.Subject == traffic.SubjectForwarding4 || t.Subject == traffic.SubjectForwarding6) {
			if needs.affectedBy(t) {
				warnings = append(warnings, t)
			}
			continue
		}

		if needs.affectedBy(t) {
			problems = append(problems, t)
		} else {
			warnings = append(warnings, t)
		}
	}
	return problems, warnings
}

// affectedBy reports whether trouble is known to affect containers.
func (n Needs) affectedBy(t Trouble) bool {
	switch t.Subject {
	case traffic.SubjectUndecided:
		return false
	case traffic.SubjectDNS: // the containers may query the server at another address
		return false
	case traffic.SubjectRouted:
		if t.Named {
			return n.Named != Routing{}
		}
		return n.Default != Routing{}
	case traffic.SubjectForwarding4:
		return n.Default.IPv4 || n.Named.IPv4
	case traffic.SubjectForwarding6:
		return n.Default.IPv6 || n.Named.IPv6
	}
	return true
}
