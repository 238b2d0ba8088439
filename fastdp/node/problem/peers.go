package problem

// Problems with other hosts.
const (
	MeshFailed       Code = "mesh-failed"
	PeerUnreachable  Code = "peer-unreachable"
	PeerNameConflict Code = "peer-name-conflict"
	PeerLacksPAKE    Code = "peer-lacks-pake"
	PeerOutdated     Code = "peer-outdated"
	PeerReplaced     Code = "peer-replaced"
	PortNotMapped    Code = "port-not-mapped"
)

var peerKinds = []Kind{{
	Code:    MeshFailed,
	Meaning: "The host cannot take part in the mesh, or cannot pass frames to it",
	Remedy:  "remove the cause, and restart the daemon",
}, {
	Code:    PeerUnreachable,
	Meaning: "A configured peer is not part of this host's cluster",
	Remedy:  "start the peer, open its TCP port and compare the passwords; if it is gone for good, remove it with Node.Forget",
}, {
	Code:    PeerNameConflict,
	Meaning: "Two hosts have the same peer name",
	Remedy:  "restart the copy with another Settings.Mesh.Name",
}, {
	Code:    PeerLacksPAKE,
	Meaning: "This host has refused a peer that offers only the legacy handshake, as Weave Net does",
	Remedy:  "if that host belongs to the cluster, set Settings.Mesh.MinSecurity to legacy until it is migrated",
	Warning: true,
}, {
	Code:    PeerOutdated,
	Meaning: "This host has refused a peer that runs release 0.7 or earlier",
	Remedy:  "upgrade that host to release 0.9 with the manual of 0.9, and only then to this release",
}, {
	Code:    PeerReplaced,
	Meaning: "An unreachable peer owns addresses, and a running host has the same nickname",
	Remedy:  "if the host was rebuilt, remove the unreachable peer by its peer name with Allocator.TakeOver",
	Warning: true,
}, {
	Code:    PortNotMapped,
	Meaning: "Port mapping is on, but the NAT gateway does not forward the port",
	Remedy:  "enable PCP, NAT-PMP or UPnP on the router",
	Warning: true,
}}
