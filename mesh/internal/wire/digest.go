package wire

import (
	"crypto/sha256"
	"fmt"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// DigestHash returns the value with which a DeltaOffer identifies a digest.
func DigestHash(digest []byte) []byte {
	sum := sha256.Sum256(digest)
	return sum[:8]
}

// ChannelMessage returns a DeltaOffer or a DeltaPull.
func ChannelMessage(kind byte, channel string, value []byte) []byte {
	return append(append([]byte{TagDelta, kind, byte(len(channel))}, channel...), value...)
}

// ParseChannelMessage parses the body of a DeltaOffer or a DeltaPull. The results point into body.
func ParseChannelMessage(body []byte, maxValue int) (channel, value []byte, err error) {
	r := cursor.New(body)
	if channel = r.Next(uint64(r.Byte())); r.Bad() || r.Len() > maxValue {
		return nil, nil, fmt.Errorf("%w: offer or pull of %d bytes", reason.ErrMalformed, len(body))
	}
	return channel, body[1+len(channel):], nil
}
