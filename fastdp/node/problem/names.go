package problem

// Problems with DNS.
const (
	NameIgnored Code = "name-ignored"
)

var nameKinds = []Kind{{
	Code:    NameIgnored,
	Meaning: "A workload asked for a name outside the overlay's domain, which does not resolve",
	Remedy:  "attach it again with a name that has no dots, or that ends with the overlay's domain",
	Warning: true,
}}
