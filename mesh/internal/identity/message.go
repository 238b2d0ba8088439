package identity

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// Channel is the gossip channel that carries a Message. Peers that do not know the channel relay it.
const Channel = "overweave-identity"

// Kinds of messages. Receivers ignore kinds that they do not know.
const (
	Probe  = 1 // unicast: asks the destination to respond with Alive
	Alive  = 2 // unicast: Original is the running instance of Name
	Claim  = 3 // gossip: Original has seen another instance with its name in the topology
	Report = 4 // gossip, or a refusal in the handshake: Duplicate has to leave
)

// maxText is the maximum length of a nickname or an address. Longer text is truncated.
const maxText = 255

// A Message is the payload of a message on Channel. Fields that its kind does not use are zero.
type Message struct {
	Kind  byte
	Nonce uint64 // keeps relays from dropping a repeated message as already seen
	Conflict
}

// Encode returns the wire form of m.
func (m Message) Encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{m.Kind}, m.Nonce)
	b = m.Name.AppendBytes(b)
	for _, i := range []Instance{m.Original, m.Duplicate} {
		for _, v := range []uint64{uint64(i.UID), uint64(i.Started), uint64(i.Joined)} {
			b = binary.BigEndian.AppendUint64(b, v)
		}
		for _, text := range []string{i.Nickname, i.Address} {
			text = text[:min(len(text), maxText)]
			b = append(append(b, byte(len(text))), text...)
		}
	}
	return b
}

// Parse decodes a message. It ignores trailing bytes, which later versions may use.
func Parse(b []byte) (m Message, err error) {
	next := func(n int) []byte {
		if len(b) < n {
			err = fmt.Errorf("%w: truncated identity message", reason.ErrMalformed)
			return make([]byte, n)
		}
		field := b[:n]
		b = b[n:]
		return field
	}
	number := func() uint64 { return binary.BigEndian.Uint64(next(8)) }
	text := func() string { return string(next(int(next(1)[0]))) }

	m.Kind, m.Nonce = next(1)[0], number()
	name, nameErr := peer.FromBytes(next(peer.NameSize))
	m.Name = name
	for _, i := range []*Instance{&m.Original, &m.Duplicate} {
		i.UID, i.Started, i.Joined = peer.UID(number()), int64(number()), int64(number())
		i.Nickname, i.Address = text(), text()
	}
	return m, cmp.Or(err, nameErr)
}
