package problem

// Problems with DNS.
const (
	NameIgnored      Code = "name-ignored"
	DNSNotListening  Code = "dns-not-listening"
	DNSPortNotShared Code = "dns-port-not-shared"
	DNSOverloaded    Code = "dns-overloaded"
	DNSClientRefused Code = "dns-client-refused"
)

var nameKinds = []Kind{{
	Code:    NameIgnored,
	Meaning: "A workload asked for a name outside the overlay's domain, which does not resolve",
	Remedy:  "attach it again with a name that has no dots, or that ends with the overlay's domain",
	Warning: true,
}, {
	Code:    DNSNotListening,
	Meaning: "The DNS server cannot listen on one of the host's addresses, so workloads that use that address resolve no overlay names",
	Remedy:  "find the program that holds the port with `ss -lntup sport = :53`, and bind it only to other addresses",
}, {
	Code:    DNSPortNotShared,
	Meaning: "The DNS server has to bind port 53 itself, and may take a port from another program if it starts first after a reboot",
	Remedy:  "limit the DNS server to the overlay and to Docker's bridge with the listen address `bridges`",
	Warning: true,
}, {
	Code:    DNSOverloaded,
	Meaning: "A network has exceeded its share of the DNS server in the last minute, so some of its own lookups fail",
	Remedy:  "find out why that workload has so many lookups in progress; usually it asks for a domain whose servers are down, or the upstream servers do not respond",
	Warning: true,
}, {
	Code:    DNSClientRefused,
	Meaning: "The DNS server has refused a private address outside this host, its local bridges and the overlay in the last ten minutes",
	Remedy:  "if that machine should get answers, add its subnet to Settings.Resolver.Allow",
	Warning: true,
}}
