package v2

import (
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/packet"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// A session's datagrams cross relays inside Ethernet frames, called envelopes. A sealed full-size frame
// does not fit into another frame, so long datagrams are cut into pieces. The relayed path thus has the
// same MTU as a direct path, and the move between them needs no ICMP error and no retransmission.
//
// A relay cannot see the flows inside a session. If the remote accepts it, each envelope therefore has a
// flow label, by which the relay queues it.
const (
	pieceHeader = 3 // the datagram's number (2), the piece's index and the number of pieces (1)
	// pieceSize fills a frame at the default overlay MTU, which every kind of link carries.
	pieceSize = 1376 - pieceHeader
	maxPieces = 8
	labelLen  = 1 // a flow label follows the header, and makes the piece shorter

	minRelaySize = 1500 - 28

	// The last pieces of pieceGroup datagrams are sent together. They are short, so the link to the relay
	// packs them into one datagram of its own.
	pieceGroup = 16

	// A busy relay lets other flows overtake the last pieces of a group. With this many slots, those
	// flows take the group's slots only if the relay's backlog exceeds 2.8 MB.
	joinSlots = 2048
	// maxJoinMemory limits the buffers of incomplete datagrams. It is reached only if a relay loses
	// the last pieces of nearly all datagrams.
	maxJoinMemory = 4 << 20
)

// flowLabel returns the label for the envelopes of a frame. It never returns 0, which means no
// label and is reserved for probes. Ports are hashed only for TCP, because the fragments of a UDP
// flow have no ports and must stay in order with the flow's other packets.
func flowLabel(frame []byte, seed uint64) uint8 {
	h := packet.HashFlow(frame, seed)
	if !h.TCP || h.Fragment {
		h.Flow = h.Hosts
	}
	return uint8(1 + h.Flow%255)
}

// A wrapper sends datagrams in envelopes. The Class of a message is its flow label.
// It is safe for concurrent use.
type wrapper struct {
	relay   func([]overlay.Frame)
	pacer   *link.Pacer // may be nil
	number  atomic.Uint32
	buffers *sync.Pool // of *envelopes
}

// envelopes is the memory for one group of envelopes.
type envelopes struct {
	data   []byte
	frames []overlay.Frame
}

func newEnvelopes() any {
	return &envelopes{data: make([]byte, 0, pieceGroup*maxPieces*(overlay.HeaderLen+pieceHeader+pieceSize))}
}

// add adds a piece of a datagram. The switch fills in the Ethernet header.
func (e *envelopes) add(number uint16, m *udp.Message, index int) {
	start, size := len(e.data), pieceLen(m.Class != 0)
	e.data = binary.BigEndian.AppendUint16(e.data[:start+overlay.HeaderLen], number)
	e.data = append(e.data, byte(index<<4|numPieces(m)))
	if m.Class != 0 {
		e.data[len(e.data)-1] |= packet.Labelled
		e.data = append(e.data, m.Class)
	}
	e.data = append(e.data, m.Data[index*size:min((index+1)*size, len(m.Data))]...)
	e.frames = append(e.frames, overlay.Frame{Data: e.data[start:len(e.data):len(e.data)]})
}

// pieceLen returns the length of all pieces of a datagram but the last.
func pieceLen(labelled bool) int {
	if labelled {
		return pieceSize - labelLen
	}
	return pieceSize
}

func numPieces(m *udp.Message) int {
	size := pieceLen(m.Class != 0)
	return (len(m.Data) + size - 1) / size
}

// WriteBatch implements [link.Writer]. Datagrams that need too many pieces are lost, as on any path
// whose MTU they exceed.
func (w *wrapper) WriteBatch(msgs []udp.Message) (int, error) {
	e := w.buffers.Get().(*envelopes)
	for group := range slices.Chunk(msgs, pieceGroup) {
		first := uint16(w.number.Add(uint32(len(group)))) - uint16(len(group))
		for i := range group {
			for index, n := 0, numPieces(&group[i]); index < n-1 && n <= maxPieces; index++ {
				e.add(first+uint16(i), &group[i], index)
			}
		}
		for i := range group {
			if n := numPieces(&group[i]); n <= maxPieces {
				e.add(first+uint16(i), &group[i], n-1)
			}
		}
		w.pacer.Bypass(e.frames, w.relay)
		e.data, e.frames = e.data[:0], e.frames[:0]
	}
	w.buffers.Put(e)
	return len(msgs), nil
}

// A joiner reassembles datagrams from pieces, which may arrive in any order. An incomplete datagram is
// overwritten by a later datagram. It is safe for concurrent use.
type joiner struct {
	mu     sync.Mutex
	slots  *[joinSlots]*partial // by the datagram's number; allocated on first use
	memory int                  // bytes in the buffers of slots
	free   sync.Pool            // of *partial
}

// A partial is an incomplete datagram.
type partial struct {
	number uint16
	pieces int
	have   uint8 // a bit for each piece
	size   int
	data   []byte
}

// add handles the payload of an envelope, and returns the datagram if it is complete now. The result is
// a part of payload or of buf, which must have room for maxPieces.
func (j *joiner) add(buf, payload []byte) []byte {
	if len(payload) <= pieceHeader {
		return nil
	}
	number, index, pieces := binary.BigEndian.Uint16(payload), int(payload[2]&^packet.Labelled>>4), int(payload[2]&15)
	full := pieceLen(payload[2]&packet.Labelled != 0)
	piece, last := payload[pieceHeader+pieceSize-full:], index == pieces-1
	switch {
	case index >= pieces || pieces > maxPieces || len(piece) > full || !last && len(piece) < full:
		return nil
	case pieces == 1:
		return piece
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	p := j.partial(number, pieces)
	copy(p.data[index*full:], piece)
	if p.have |= 1 << index; last {
		p.size = index*full + len(piece)
	}
	if int(p.have) != 1<<pieces-1 {
		return nil
	}
	defer j.release(int(number % joinSlots))
	return buf[:copy(buf, p.data[:p.size])]
}

// partial returns the incomplete datagram with the given number, and creates it if necessary.
func (j *joiner) partial(number uint16, pieces int) *partial {
	if j.slots == nil {
		j.slots = new([joinSlots]*partial)
	}
	slot := int(number % joinSlots)
	if p := j.slots[slot]; p != nil && p.number == number && p.pieces == pieces {
		return p
	}
	j.release(slot)
	p, _ := j.free.Get().(*partial)
	if p == nil || len(p.data) < pieces*pieceSize {
		p = &partial{data: make([]byte, pieces*pieceSize)}
	}
	for oldest := slot + 1; j.memory+len(p.data) > maxJoinMemory; oldest++ {
		j.release(oldest % joinSlots)
	}
	p.number, p.pieces, p.have = number, pieces, 0
	j.slots[slot], j.memory = p, j.memory+len(p.data)
	return p
}

func (j *joiner) release(slot int) {
	if p := j.slots[slot]; p != nil {
		j.slots[slot], j.memory = nil, j.memory-len(p.data)
		j.free.Put(p)
	}
}
