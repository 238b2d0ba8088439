// Package networkmap names the parts of the replicated map of package ipam/network that package dns reads too.
// The two packages do not import each other.
package networkmap

// Channel is the gossip channel of the map.
const Channel = "overweave-networks"

// Prefixes of the keys. A creation and a removal have different keys, and all peers write the same network
// under a key, so the map's last-writer-wins rule never decides what exists.
const (
	NetworkKey = "network/" // and an ID; the value is JSON with the fields subnet and subnet6, or empty if erased
	KeptKey    = "kept/"    // replaces NetworkKey while the map has a removal that is no evidence
	RemovedKey = "removed/" // and an ID; the value is RemovedByUser
	PeerKey    = "peer/"    // and the name of a peer that has a Registry
)

// RemovedByUser is the only value of a removal that deletes a network. The map can still hold other
// values, which refused releases have written and release 0.9 replaces. Such a removal may have been
// inferred from the network's age, so it only puts the network in doubt.
const RemovedByUser = "user"
