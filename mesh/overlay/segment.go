package overlay

import "errors"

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

// Part identifies consecutive segments of a GSO frame.
type Part struct {
	// First is the index of the part's first segment in the GSO frame.
	First int
	// Last reports whether the part includes the last segment of the GSO frame.
	Last bool
}
