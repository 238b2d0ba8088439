package overlay

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
)

// putChecksum writes the checksum of a sum. Zero, which means no checksum in UDP, is written as all ones.
func putChecksum(b []byte, s uint32) {
	c := checksum.Final(s)
	if c == 0 {
		c = 0xffff
	}
	binary.BigEndian.PutUint16(b, c)
}

// putHeaderChecksum fills in the checksum of an IPv4 header.
func putHeaderChecksum(h []byte) {
	binary.BigEndian.PutUint16(h[10:], 0)
	binary.BigEndian.PutUint16(h[10:], checksum.Final(checksum.Sum(h, 0)))
}

// CompleteChecksum computes the checksum of a frame from offset at to its end. It writes the result at
// at+skip, which must hold the sum of the pseudo header. It returns ErrSegments if that is outside the frame.
func CompleteChecksum(frame []byte, at, skip int) error {
	if at < HeaderLen || skip < 0 || at+skip+2 > len(frame) {
		return ErrSegments
	}
	putChecksum(frame[at+skip:], checksum.Sum(frame[at:], 0))
	return nil
}
