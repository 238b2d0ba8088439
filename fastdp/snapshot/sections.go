package snapshot

// Sections selects the parts of a node's status whose cost grows with the cluster or with the host's workloads.
// The zero value selects only the parts that are always present: the host's own name, bridge and
// addresses, its NAT, and the counters of DNS. See node.Node.StatusOf.
type Sections struct {
	// Connections selects the router without its topology, the targets, the switch and the kernel datapath.
	Connections bool `json:",omitempty"`
	// Peers selects Connections, the topology with its routing tables, and the presence of all hosts.
	Peers bool `json:",omitempty"`
	// Allocators selects the status of the IPv4 and IPv6 allocators, which includes the address ring.
	Allocators bool `json:",omitempty"`
	// Networks selects the named networks.
	Networks bool `json:",omitempty"`
	// Routes selects the subnet routes.
	Routes bool `json:",omitempty"`
	// Problems selects the problems, warnings and conflicts, the numbers of workloads in each state,
	// and the number of frames that guards have dropped. It checks every workload of the host.
	Problems bool `json:",omitempty"`
}

// AllSections selects the complete status.
func AllSections() Sections {
	return Sections{Connections: true, Peers: true, Allocators: true, Networks: true, Routes: true, Problems: true}
}
