package dns

import (
	"bytes"
	"slices"

	"github.com/overweave/overweave/internal/format/cursor"
)

// Weave Net has no digests, so it exchanges the whole table with its neighbours in every round. While the table
// is idle, those messages differ only in their timestamps. This file finds the timestamp in a gob stream, so that
// such a message can be reused or recognized without encoding or decoding its entries.

// A stamped is a message of encode, or a message of Weave Net with the same layout.
type stamped struct {
	msg        []byte
	start, end int // the bytes of the timestamp: a big-endian number that is twice the Unix time
}

// findStamp locates the timestamp of a message. It reports false for any layout but the usual one, and does
// not validate the rest of the message.
func findStamp(msg []byte) (s stamped, ok bool) {
	stream := cursor.New(msg)
	for stream.Len() > 0 {
		body := cursor.New(stream.Next(readGobUint(&stream)))
		typeID := readGobUint(&body)
		if stream.Bad() || body.Bad() {
			break
		}

		// Gob keeps the sign in the lowest bit, and a negative ID introduces the definition of a type.
		if typeID&1 == 1 {
			continue
		}

		// The value must end the stream, and begin with its first field, which is a long positive number.
		field, size := body.Byte(), -body.Byte()
		if stream.Len() > 0 || field != 1 || size > 8 {
			break
		}
		stamp := body.Next(uint64(size))
		if len(stamp) == 0 || stamp[len(stamp)-1]&1 == 1 {
			break
		}

		end := len(msg) - body.Len()
		return stamped{msg, end - len(stamp), end}, true
	}
	return stamped{}, false
}

// readGobUint reads an unsigned number: a byte below 128, or the negated length followed by that many bytes.
func readGobUint(r *cursor.Reader) uint64 {
	first := r.Byte()
	if first < 128 {
		return uint64(first)
	}

	size := -first
	r.Require(size <= 8)
	return r.BigEndian(uint64(min(size, 8)))
}

// at returns the timestamp, in Unix seconds.
func (s stamped) at() int64 {
	r := cursor.New(s.msg[s.start:s.end])
	return int64(r.BigEndian(uint64(r.Len())) >> 1)
}

// sameEntries reports whether two messages have the same entries in the same order.
func (s stamped) sameEntries(other stamped) bool {
	return bytes.Equal(s.msg[s.end:], other.msg[other.end:])
}

// restamp returns copies of messages with another timestamp. It returns nil if a timestamp cannot be
// replaced in place.
func restamp(msgs [][]byte, at int64) (copies [][]byte) {
	for _, msg := range msgs {
		s, ok := findStamp(msg)
		if !ok || at <= 0 {
			return nil
		}

		msg = slices.Clone(msg)
		rest := uint64(at) << 1
		for i := s.end - 1; i >= s.start; i-- {
			msg[i] = byte(rest)
			rest >>= 8
		}
		if rest != 0 {
			return nil
		}
		copies = append(copies, msg)
	}
	return copies
}
