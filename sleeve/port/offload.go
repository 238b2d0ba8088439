package port

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
)

// vnetLen is the length of struct virtio_net_hdr. This header describes the checksum and
// segmentation work that the kernel has left to the reader. Its fields are in host byte order.
const vnetLen = 10

// Values in the header, named after the kernel's VIRTIO_NET_HDR_ constants.
const (
	flagNeedsCSum = 1
	gsoNone       = 0
	gsoTCPv4      = 1
	gsoTCPv6      = 4
	gsoUDPL4      = 5
	gsoECN        = 0x80
)

const (
	etherHeader  = 14
	vlanTag      = 4
	sctpHeader   = 12
	sctpChecksum = 8 // offset
)

var errOffload = errors.New("port: unknown offload")

// vnetHeader is a parsed virtio network header.
type vnetHeader struct {
	flags, gso                        uint8
	gsoSize, checksumAt, checksumSkip int // checksumSkip: offset of the checksum field from checksumAt
}

func parseVnet(b []byte) vnetHeader {
	return vnetHeader{
		flags: b[0], gso: b[1],
		gsoSize:      int(binary.NativeEndian.Uint16(b[4:])),
		checksumAt:   int(binary.NativeEndian.Uint16(b[6:])),
		checksumSkip: int(binary.NativeEndian.Uint16(b[8:])),
	}
}

// segments returns the GSO metadata of the frame that follows the header. For an ordinary frame, it
// returns zero and completes the checksum if necessary.
func (h vnetHeader) segments(frame []byte) (s overlay.Segments, err error) {
	s = overlay.Segments{Size: uint16(h.gsoSize), Transport: uint16(h.checksumAt)}
	switch h.gso &^ gsoECN {
	case gsoNone:
		if h.flags&flagNeedsCSum != 0 {
			err = h.complete(frame)
		}
		return overlay.Segments{}, err
	case gsoTCPv4:
		s.Protocol = overlay.TCP4
	case gsoTCPv6:
		s.Protocol = overlay.TCP6
	case gsoUDPL4:
		s.Protocol = overlay.UDP4
		if etherType, _ := ether.Payload(frame); len(frame) > h.checksumAt && etherType == ether.TypeIPv6 {
			s.Protocol = overlay.UDP6
		}
	default:
		return s, errOffload
	}
	return s, nil
}

// complete computes the missing checksum of a frame. SCTP, which is recognized by the position of its checksum, uses CRC32C.
func (h vnetHeader) complete(frame []byte) error {
	if h.checksumSkip != sctpChecksum {
		return overlay.CompleteChecksum(frame, h.checksumAt, h.checksumSkip)
	}
	if h.checksumAt < etherHeader || h.checksumAt+sctpHeader > len(frame) {
		return overlay.ErrSegments
	}
	packet := frame[h.checksumAt:]
	clear(packet[sctpChecksum:sctpHeader])
	sum := crc32.Checksum(packet, crc32.MakeTable(crc32.Castagnoli)) // RFC 9260, appendix A
	binary.LittleEndian.PutUint32(packet[sctpChecksum:], sum)
	return nil
}

// parseFrame checks a frame from the kernel against its header, and returns the frame's GSO
// metadata and a Segmenter. The Segmenter refers to frame, and may modify it.
func parseFrame(header, frame []byte) (s overlay.Segments, g overlay.Segmenter, err error) {
	if s, err = parseVnet(header).segments(frame); err != nil {
		return s, g, err
	}
	g, err = overlay.NewSegmenter(frame, s)
	return s, g, err
}

// hasDatagrams reports whether a frame is a UDP GSO frame.
func hasDatagrams(f *overlay.Frame) bool {
	return f.Segments.Protocol == overlay.UDP4 || f.Segments.Protocol == overlay.UDP6
}

// putVnet writes the virtio network header for a frame. It prepares the checksum of a GSO frame as
// the kernel expects it.
func putVnet(b *[vnetLen]byte, f *overlay.Frame) error {
	*b = [vnetLen]byte{}
	if f.Segments.Protocol == 0 {
		return nil
	}
	s, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		return err
	}
	s.PutPseudoSum()
	b[0] = flagNeedsCSum
	switch f.Segments.Protocol {
	case overlay.TCP4:
		b[1] = gsoTCPv4
	case overlay.TCP6:
		b[1] = gsoTCPv6
	default:
		b[1] = gsoUDPL4
	}
	const flags, congestionWindowReduced = 13, 0x80
	if !hasDatagrams(f) && f.Data[int(f.Segments.Transport)+flags]&congestionWindowReduced != 0 {
		b[1] |= gsoECN
	}
	binary.NativeEndian.PutUint16(b[2:], uint16(s.HeaderLen()))
	binary.NativeEndian.PutUint16(b[4:], f.Segments.Size)
	binary.NativeEndian.PutUint16(b[6:], f.Segments.Transport)
	binary.NativeEndian.PutUint16(b[8:], uint16(s.ChecksumOffset()))
	return nil
}
