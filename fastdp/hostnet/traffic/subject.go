package traffic

// A Subject says what a warning about the firewall is about. It is the subject of a node's problems
// firewall-blocks and firewall-may-block. Other releases read it there, so the values must not change.
type Subject string

// The subjects of warnings about the firewall.
const (
	SubjectBridged     Subject = "bridged traffic" // another program's rule drops traffic of that kind
	SubjectRouted      Subject = "routed traffic"
	SubjectDNS         Subject = "DNS traffic"
	SubjectUndecided   Subject = "unevaluated rules"   // the effect of another program's rules is unknown
	SubjectForwarding4 Subject = "net.ipv4.ip_forward" // the setting is 0
	SubjectForwarding6 Subject = "net.ipv6.conf.all.forwarding"
	SubjectOther       Subject = "firewall"
)

// DropsTraffic reports whether the evaluation of the rules has found a rule that drops traffic.
func (s Subject) DropsTraffic() bool {
	return s == SubjectBridged || s == SubjectRouted || s == SubjectDNS
}
