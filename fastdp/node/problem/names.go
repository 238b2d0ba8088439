package problem

// Problems with DNS.
const (
	NameIgnored Code = "name-ignored"
)

var nameKinds = []Kind{{
	Code:    NameIgnored,
	Meaning: "A workload asked for a name outside the overlay's domain, which does not resolve",
	Remedy:  "use a name without dots, or append the overlay's domain",
	Warning: true,
}}
