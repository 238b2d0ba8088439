package problem

// Problems with other hosts.
const (
	MeshFailed       Code = "mesh-failed"
	PeerUnreachable  Code = "peer-unreachable"
	PeerNameConflict Code = "peer-name-conflict"
)

var peerKinds = []Kind{{
	Code:    MeshFailed,
	Meaning: "The host cannot take part in the mesh",
	Remedy:  "correct the cause that the text names, and restart the daemon",
}, {
	Code:    PeerUnreachable,
	Meaning: "A configured peer is not part of this host's cluster",
	Remedy:  "start the peer, open its TCP port and compare the passwords; if the peer is gone for good, remove it from the list of peers",
}, {
	Code:    PeerNameConflict,
	Meaning: "Two hosts have the same peer name",
	Remedy:  "restart the copy with another name",
}}
