package overlay

import (
	"errors"

	"github.com/overweave/overweave/internal/packet/segment"
)

// ErrSegments is returned for a frame whose headers or length contradict its [Segments].
var ErrSegments = errors.New("overlay: frame does not fit its segments")

// Protocol is the protocol of the segments of a GSO frame.
type Protocol uint8

// The protocols of GSO frames.
const (
	TCP4 Protocol = iota + 1
	TCP6
	UDP4
	UDP6
)

// Segments describes a frame with generic segmentation offload (GSO), which consists of one header
// followed by the payload of several TCP or UDP segments of one flow. The IP header and the sequence
// number describe one large packet, and the TCP or UDP checksum is invalid. The zero value describes an
// ordinary, complete frame.
type Segments struct {
	Protocol Protocol
	// Size is the payload of each segment except the last, in bytes.
	Size uint16
	// Transport is the offset of the TCP or UDP header in the frame.
	Transport uint16
}

func (s Segments) layout() segment.Layout {
	return segment.Layout{Protocol: uint8(s.Protocol), Size: int(s.Size), Transport: int(s.Transport)}
}

func segmentsError(ok bool) error {
	if !ok {
		return ErrSegments
	}
	return nil
}

// Segmenter splits a GSO frame into ordinary frames (RFC 9293, RFC 768). It is not safe for concurrent use.
type Segmenter struct{ s segment.Splitter }

// NewSegmenter returns a Segmenter for a frame, or ErrSegments if s does not describe the frame. The frame
// must not change until the last segment has been written.
func NewSegmenter(frame []byte, s Segments) (g Segmenter, err error) {
	err = segmentsError(g.s.Init(frame, s.layout()))
	return g, err
}

// Ended returns an exhausted Segmenter, whose NextLen is 0. It serves as an initial value.
func Ended() Segmenter { return Segmenter{segment.Splitter{Ended: true}} }

// HeaderLen returns the length of the headers of each segment, in bytes.
func (s *Segmenter) HeaderLen() int { return s.s.HeaderLen() }

// NextLen returns the length of the next segment's frame, or 0 after the last segment.
func (s *Segmenter) NextLen() int { return s.s.NextLen() }

// Next writes the next segment to dst, which must have room for NextLen bytes. NextLen must not be 0.
func (s *Segmenter) Next(dst []byte) { s.s.Next(dst) }

// Skip skips the next segment.
func (s *Segmenter) Skip() { s.s.Skip() }

// ChecksumOffset returns the offset of the checksum in the TCP or UDP header.
func (s *Segmenter) ChecksumOffset() int { return s.s.ChecksumOffset() }

// PutPseudoSum writes the sum of the pseudo header to the checksum field of the GSO frame, as a kernel with
// checksum offload expects.
func (s *Segmenter) PutPseudoSum() { s.s.PutPseudoSum() }

// Part identifies consecutive segments of a GSO frame.
type Part struct {
	// First is the index of the part's first segment in the GSO frame.
	First int
	// Last reports whether the part includes the last segment of the GSO frame.
	Last bool
}

// Restore fixes the headers of a frame that consists of a GSO frame's header and the payload of some of its
// segments. It returns the description of the result, which is zero for a single segment, or ErrSegments.
func Restore(frame []byte, s Segments, p Part) (Segments, error) {
	isGSO, ok := segment.Restore(frame, s.layout(), p.First, p.Last)
	if !isGSO {
		s = Segments{}
	}
	return s, segmentsError(ok)
}

// CompleteChecksum computes the checksum of a frame from offset at to its end. It writes the result at
// at+skip, which must hold the sum of the pseudo header. It returns ErrSegments if that is outside the frame.
func CompleteChecksum(frame []byte, at, skip int) error {
	return segmentsError(segment.CompleteChecksum(frame, at, skip))
}
