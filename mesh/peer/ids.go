package peer

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
)

// UID identifies a single run of a peer. It is chosen at random on every start, so it also
// distinguishes two hosts that use the same name. The UID is zero for a peer that is known only by
// name.
type UID uint64

// NewUID returns a random, non-zero UID.
func NewUID() UID {
	var b [8]byte
	for {
		_, _ = rand.Read(b[:]) // never fails: crypto/rand ends the process first
		if u := UID(binary.LittleEndian.Uint64(b[:])); u != 0 {
			return u
		}
	}
}

// ParseUID parses a UID in the decimal form used by the handshake.
func ParseUID(s string) (UID, error) {
	v, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("invalid peer UID %q: want a 64-bit decimal number", s)
	}
	return UID(v), nil
}

// String returns the decimal form.
func (u UID) String() string { return strconv.FormatUint(uint64(u), 10) }

// ShortID is a 12-bit peer identifier used in the tunnel keys of the kernel datapath. If two peers
// claim the same ShortID, the peer with the lower name keeps it.
type ShortID uint16

// MaxShortID is the largest ShortID.
const MaxShortID ShortID = 1<<12 - 1

// ErrInvalidShortID is returned for a short ID that is malformed or does not fit in 12 bits.
var ErrInvalidShortID = errors.New("invalid short peer id")

// ParseShortID parses a short ID in the decimal form used by the handshake.
func ParseShortID(s string) (ShortID, error) {
	v, err := strconv.ParseUint(s, 10, 12)
	if err != nil {
		return 0, fmt.Errorf("%w %q: want a decimal number from 0 to %d", ErrInvalidShortID, s, MaxShortID)
	}
	return ShortID(v), nil
}

// RandomShortID returns a random ShortID.
func RandomShortID() ShortID {
	var b [2]byte
	_, _ = rand.Read(b[:]) // never fails: crypto/rand ends the process first
	return ShortID(binary.LittleEndian.Uint16(b[:])) & MaxShortID
}

// String returns the decimal form.
func (s ShortID) String() string { return strconv.FormatUint(uint64(s), 10) }
