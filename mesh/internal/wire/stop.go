package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// A Stop names an instance of a peer that is about to stop. It is the body of DeltaStop and DeltaStopConfirmed.
type Stop struct {
	Name peer.Name
	UID  peer.UID
}

// Message returns a delta message of the given kind.
func (s Stop) Message(kind byte) []byte {
	return binary.BigEndian.AppendUint64(s.Name.AppendBytes([]byte{TagDelta, kind}), uint64(s.UID))
}

// ParseStop parses the body of a message. It ignores further bytes, which a later version may add.
func ParseStop(body []byte) (Stop, error) {
	if len(body) < peer.NameSize+8 {
		return Stop{}, fmt.Errorf("%w: stop notice of %d bytes", reason.ErrMalformed, len(body))
	}
	name, err := peer.FromBytes(body[:peer.NameSize])
	if err != nil {
		return Stop{}, fmt.Errorf("%w: stop notice: %w", reason.ErrMalformed, err)
	}
	return Stop{Name: name, UID: peer.UID(binary.BigEndian.Uint64(body[peer.NameSize:]))}, nil
}
