package compose

import "github.com/overweave/overweave/mesh/peer"

// stationPrefix is the first 16 bits of the peer names of stations. Like any random name, such a name is a locally
// administered MAC address.
const stationPrefix = 0x5e57

// StationName turns a peer name into the name of a station.
func StationName(n peer.Name) peer.Name { return stationPrefix<<32 | n&(1<<32-1) }

// IsStation reports whether a peer name belongs to a station.
func IsStation(n peer.Name) bool { return n>>32 == stationPrefix }
