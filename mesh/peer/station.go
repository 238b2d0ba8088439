package peer

// stationPrefix is the first 16 bits of the names of stations. Like any random name, such a name is a locally
// administered MAC address.
const stationPrefix = 0x5e57

// StationName turns a name into the name of a station, by replacing its first 16 bits. Use it for a
// peer that is a program rather than a host, so that other peers do not expect it back after it exits.
func StationName(n Name) Name { return stationPrefix<<32 | n&(1<<32-1) }

// IsStation reports whether n is the name of a station; see [StationName].
func (n Name) IsStation() bool { return n>>32 == stationPrefix }
