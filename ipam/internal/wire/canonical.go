package wire

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// Canonical encodes the ring, the roster, the nicknames, the delays, the runs and the prefixes of the
// subnets, so that equal states have equal encodings. The ring must not be nil. The result is only hashed.
func Canonical(s State) []byte {
	b := appendRing(nil, s.Ring, 0)
	b = appendBytes(b, encodeRoster(s.Roster))

	b = binary.AppendUvarint(b, uint64(len(s.Nicknames)))
	for _, p := range slices.Sorted(maps.Keys(s.Nicknames)) {
		b = appendBytes(p.AppendBytes(b), []byte(s.Nicknames[p]))
	}

	b = appendNumbers(b, toWireDelays(s.Delays))
	b = appendNumbers(b, s.Runs)

	for _, subnet := range s.Subnets {
		b = appendBytes(b, []byte(subnet.Prefix.String()))
	}
	return b
}

func appendBytes(b, data []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(data))), data...)
}

func appendNumbers[N ~uint64](b []byte, numbers map[peer.Name]N) []byte {
	b = binary.AppendUvarint(b, uint64(len(numbers)))
	for _, p := range slices.Sorted(maps.Keys(numbers)) {
		b = binary.AppendUvarint(p.AppendBytes(b), uint64(numbers[p]))
	}
	return b
}
