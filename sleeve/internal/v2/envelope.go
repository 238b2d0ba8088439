package v2

import (
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// A session's datagrams cross relays inside Ethernet frames, called envelopes. A sealed full-size frame
// does not fit into another frame, so long datagrams are cut into pieces. The relayed path thus has the
// same MTU as a direct path, and the move between them needs no ICMP error and no retransmission.
const (
	pieceHeader = 3 // the datagram's number (2), the piece's index and the number of pieces (4 bits each)
	// pieceSize fills a frame at the default overlay MTU, which every kind of link carries.
	pieceSize = 1376 - pieceHeader
	maxPieces = 8

	minRelaySize = 1500 - 28

	// The last pieces of pieceGroup datagrams are sent together. They are short, so the link to the relay
	// packs them into one datagram of its own.
	pieceGroup = 16
	joinSlots  = 4 * pieceGroup
)

// A wrapper sends datagrams in envelopes. It is safe for concurrent use.
type wrapper struct {
	relay   func([]overlay.Frame)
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
func (e *envelopes) add(number uint16, datagram []byte, index int) {
	start := len(e.data)
	e.data = binary.BigEndian.AppendUint16(e.data[:start+overlay.HeaderLen], number)
	e.data = append(e.data, byte(index<<4|numPieces(datagram)))
	e.data = append(e.data, datagram[index*pieceSize:min((index+1)*pieceSize, len(datagram))]...)
	e.frames = append(e.frames, overlay.Frame{Data: e.data[start:len(e.data):len(e.data)]})
}

func numPieces(datagram []byte) int { return (len(datagram) + pieceSize - 1) / pieceSize }

// WriteBatch implements [link.Writer]. Datagrams that need too many pieces are lost, as on any path
// whose MTU they exceed.
func (w *wrapper) WriteBatch(msgs []udp.Message) (int, error) {
	e := w.buffers.Get().(*envelopes)
	for group := range slices.Chunk(msgs, pieceGroup) {
		first := uint16(w.number.Add(uint32(len(group)))) - uint16(len(group))
		for i := range group {
			for index, n := 0, numPieces(group[i].Data); index < n-1 && n <= maxPieces; index++ {
				e.add(first+uint16(i), group[i].Data, index)
			}
		}
		for i := range group {
			if n := numPieces(group[i].Data); n <= maxPieces {
				e.add(first+uint16(i), group[i].Data, n-1)
			}
		}
		w.relay(e.frames)
		e.data, e.frames = e.data[:0], e.frames[:0]
	}
	w.buffers.Put(e)
	return len(msgs), nil
}

// A joiner reassembles datagrams from pieces, which may arrive in any order. An incomplete datagram is
// overwritten by a later datagram. It is safe for concurrent use.
type joiner struct {
	mu    sync.Mutex
	slots [joinSlots]struct {
		number uint16
		pieces int
		have   uint8 // a bit for each piece
		size   int
		data   []byte
	}
}

// add handles the payload of an envelope, and returns the datagram if it is complete now. The result is
// a part of payload or of buf, which must have room for maxPieces.
func (j *joiner) add(buf, payload []byte) []byte {
	if len(payload) <= pieceHeader {
		return nil
	}
	number, index, pieces := binary.BigEndian.Uint16(payload), int(payload[2]>>4), int(payload[2]&15)
	piece, last := payload[pieceHeader:], index == pieces-1
	switch {
	case index >= pieces || pieces > maxPieces || len(piece) > pieceSize || !last && len(piece) < pieceSize:
		return nil
	case pieces == 1:
		return piece
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	s := &j.slots[number%joinSlots]
	if s.number != number || s.pieces != pieces {
		s.number, s.pieces, s.have = number, pieces, 0
	}
	if len(s.data) < pieces*pieceSize {
		s.data = make([]byte, pieces*pieceSize)
	}
	copy(s.data[index*pieceSize:], piece)
	if s.have |= 1 << index; last {
		s.size = index*pieceSize + len(piece)
	}
	if int(s.have) != 1<<pieces-1 {
		return nil
	}
	s.have = 0
	return buf[:copy(buf, s.data[:s.size])]
}
