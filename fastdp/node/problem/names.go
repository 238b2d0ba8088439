package problem

// Problems with DNS.
const (
	NameIgnored     Code = "name-ignored"
	DNSNotListening Code = "dns-not-listening"
	DNSOverloaded   Code = "dns-overloaded"
)

var nameKinds = []Kind{{
	Code:    NameIgnored,
	Meaning: "A workload asked for a name outside the overlay's domain, which does not resolve",
	Remedy:  "attach it again with a name that has no dots, or that ends with the overlay's domain",
	Warning: true,
}, {
	Code:    DNSNotListening,
	Meaning: "The DNS server cannot listen on one of the host's addresses, so workloads that use that address resolve no overlay names",
	Remedy:  "find the program that holds the port with `ss -lntup sport = :53`, and bind it to specific addresses",
}, {
	Code:    DNSOverloaded,
	Meaning: "A network has exceeded its share of the DNS server in the last minute, so some of its own lookups fail",
	Remedy:  "find out why that workload has so many lookups in progress; usually it asks for a domain whose servers are down, or the upstream servers do not respond",
	Warning: true,
}}
