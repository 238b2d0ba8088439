package peer

import "crypto/sha256"

// hardwareSalt separates these names from other uses of the machine ID. Weave Net 2.8 uses the same
// salt, so a host keeps its name when it migrates.
const hardwareSalt = "9oBJ0Jmip-"

// FromHardware derives a stable name from the contents of a host's machine-id file and system UUID
// file. Pass the contents unchanged, including newlines. The result is a locally administered
// unicast MAC address.
//
// Either argument may be empty. If both are empty, use [Random] instead.
func FromHardware(machineID, systemUUID []byte) Name {
	h := sha256.New()
	h.Write([]byte(hardwareSalt))
	h.Write(machineID)
	h.Write(systemUUID)
	return local([NameSize]byte(h.Sum(nil)))
}

// stringSalt separates the names of FromString from the names of FromHardware.
const stringSalt = "overweave-name:"

// FromString derives a name from any string that identifies a process, such as a host name or the name of a
// Kubernetes pod. The result is a locally administered unicast MAC address, and is the same on every machine
// and in every release. To read a name that [Name.String] has written, use [Parse] instead.
//
// The name holds 46 bits of a hash, so the chance of a collision among 1,000 strings is about one in 140
// million. The string cannot be recovered; use it as the peer's nickname too, so that other peers see it.
func FromString(s string) Name {
	sum := sha256.Sum256([]byte(stringSalt + s))
	return local([NameSize]byte(sum[:]))
}

// local returns raw as a locally administered address of a single station, which is never zero.
func local(raw [NameSize]byte) Name {
	raw[0] = raw[0]&^1 | 2
	n, _ := FromBytes(raw[:]) // six bytes, bit 1 set: cannot fail
	return n
}
