package tcp

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// The tags of messages.
const (
	tagFrames = 1 // records
	tagProbe  = 2 // a mark, which the receiver returns
	tagAck    = 3 // the mark of a probe
)

const (
	recordHeader = 2 + 2*peer.NameSize + 1 // length, source, destination and hops
	maxFrame     = math.MaxUint16
	maxHops      = 63 // as in sleeve2, so that a frame can cross links of both kinds
	markLen      = 16
)

// A mark is a position in the stream of records. Only its sender interprets it.
type mark struct {
	offset uint64        // bytes of records sent before the mark
	at     time.Duration // since the link was created
}

func (m mark) append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, m.offset), uint64(m.at))
}

func parseMark(b []byte) (m mark, ok bool) {
	if len(b) != markLen {
		return m, false
	}
	return mark{binary.BigEndian.Uint64(b), time.Duration(binary.BigEndian.Uint64(b[8:]))}, true
}

// appendRecord appends a frame, which must not be longer than maxFrame.
func appendRecord(b []byte, f *overlay.Frame) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(f.Data)))
	b = f.Dst.AppendBytes(f.Src.AppendBytes(b))
	return append(append(b, f.Hops), f.Data...)
}

// recordLen returns the length of the record at the start of b, which must have a complete header.
func recordLen(b []byte) int { return recordHeader + int(binary.BigEndian.Uint16(b)) }

// parseRecord returns the first frame of b, which refers to b, and the records after it.
func parseRecord(b []byte) (f overlay.Frame, rest []byte, ok bool) {
	if len(b) < recordHeader || len(b) < recordLen(b) {
		return f, nil, false
	}
	end, hops := recordLen(b), b[recordHeader-1]
	f = overlay.Frame{Data: b[recordHeader:end:end], Src: nameAt(b[2:]), Dst: nameAt(b[2+peer.NameSize:]), Hops: hops + 1}
	return f, b[end:], f.Src.IsValid() && f.Dst.IsValid() && hops < maxHops && len(f.Data) >= overlay.HeaderLen
}

func nameAt(b []byte) peer.Name {
	return peer.Name(uint64(binary.BigEndian.Uint16(b))<<32 | uint64(binary.BigEndian.Uint32(b[2:])))
}
