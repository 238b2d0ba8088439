package snapshot

// Sections selects the parts of a node's status that have to be read from the kernel, or that grow with the cluster.
// The zero value selects only the parts that are always present: the host's name and configuration, its
// NAT, and the counters of DNS. See node.Node.StatusOf.
type Sections struct {
	// Bridge selects the addresses and the MTU that the bridge really has.
	Bridge bool `json:",omitempty"`
	// Connections selects the router without its topology, the targets, the switch and the kernel datapath.
	Connections bool `json:",omitempty"`
	// Presence selects the presence of all other hosts.
	Presence bool `json:",omitempty"`
	// Peers selects Connections, Presence, and the topology with its routing tables.
	Peers bool `json:",omitempty"`
	// Allocators selects the status of the IPv4 and IPv6 allocators, which includes the address ring.
	Allocators bool `json:",omitempty"`
	// Networks selects the named networks.
	Networks bool `json:",omitempty"`
	// Routes selects the subnet routes.
	Routes bool `json:",omitempty"`
	// Problems selects the problems, warnings and conflicts, and the numbers of workloads in each state.
	// It checks every workload of the host, and every owner of addresses.
	Problems bool `json:",omitempty"`
	// GuardDrops selects the number of frames that guards have dropped. It reads the counters of every port.
	GuardDrops bool `json:",omitempty"`
}

// AllSections selects the complete status.
func AllSections() Sections {
	return Sections{
		Bridge: true, Connections: true, Presence: true, Peers: true,
		Allocators: true, Networks: true, Routes: true, Problems: true, GuardDrops: true,
	}
}
