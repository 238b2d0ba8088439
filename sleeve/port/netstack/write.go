package netstack

import (
	"encoding/binary"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
)

// Write delivers frames to the stack; see [overlay.Port].
func (p *Port) Write(frames [][]byte) error {
	for _, b := range frames {
		if err := p.WriteFrames([]overlay.Frame{{Data: b}}); err != nil {
			return err
		}
	}
	return nil
}

// WriteFrames is like Write, but also accepts GSO frames; see [overlay.SegmentedPort]. Frames
// addressed to other unicast MAC addresses are ignored.
func (p *Port) WriteFrames(frames []overlay.Frame) error {
	dispatcher := p.link.dispatcher.Load()
	if dispatcher == nil {
		return p.errClosed()
	}
	mac := p.MAC()
	for i := range frames {
		f := &frames[i]
		if len(f.Data) < overlay.HeaderLen {
			p.malformed.Add(1)
			continue
		}
		if to := overlay.MAC(f.Data[:6]); to != mac && !to.IsGroup() || p.accept != nil && !p.accept(f.Data) {
			continue
		}
		if f.Segments.Protocol == overlay.UDP4 || f.Segments.Protocol == overlay.UDP6 {
			p.deliverCut(*dispatcher, f)
		} else {
			p.deliver(*dispatcher, f.Data, f.Segments.Protocol != 0)
		}
	}
	return nil
}

// deliverCut segments a UDP GSO frame and delivers each datagram separately, which preserves the
// message boundaries.
func (p *Port) deliverCut(d stack.NetworkDispatcher, f *overlay.Frame) {
	cut, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		p.malformed.Add(1)
		return
	}
	b := make([]byte, cut.NextLen())
	for n := cut.NextLen(); n > 0; n = cut.NextLen() {
		cut.Next(b[:n])
		p.deliver(d, b[:n], false)
	}
}

// deliver hands a copy of a frame to the stack. The checksums of a GSO frame are not checked.
func (p *Port) deliver(d stack.NetworkDispatcher, frame []byte, gso bool) {
	protocol := tcpip.NetworkProtocolNumber(binary.BigEndian.Uint16(frame[12:]))
	packet := frame[overlay.HeaderLen:]
	if !gso && !validChecksums(protocol, packet) {
		p.malformed.Add(1)
		return
	}
	b := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithView(buffer.NewViewWithData(packet))})
	defer b.DecRef()
	switch to := overlay.MAC(frame[:6]); {
	case to == overlay.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}:
		b.PktType = tcpip.PacketBroadcast
	case to.IsGroup():
		b.PktType = tcpip.PacketMulticast
	default:
		b.PktType = tcpip.PacketHost
	}
	d.DeliverNetworkPacket(protocol, b)
}

// validChecksums verifies the IPv4 header checksum, and the TCP or UDP checksum of unfragmented
// packets. The stack skips these checksums but validates everything else, so a packet that is too
// short for its headers is passed on.
func validChecksums(protocol tcpip.NetworkProtocolNumber, packet []byte) bool {
	switch protocol {
	case header.IPv4ProtocolNumber:
		ip := header.IPv4(packet)
		if !ip.IsValid(len(packet)) {
			return true
		}
		if !ip.IsChecksumValid() {
			return false
		}
		if ip.More() || ip.FragmentOffset() != 0 {
			return true
		}
		return validTransport(ip.Protocol(), packet[12:20], packet[ip.HeaderLength():ip.TotalLength()])
	case header.IPv6ProtocolNumber:
		ip := header.IPv6(packet)
		if !ip.IsValid(len(packet)) {
			return true
		}
		return validTransport(ip.NextHeader(), packet[8:40], packet[header.IPv6MinimumSize:][:ip.PayloadLength()])
	}
	return true
}

// validTransport checks a TCP or UDP segment. addrs are the addresses of the pseudo header.
func validTransport(protocol uint8, addrs, segment []byte) bool {
	switch tcpip.TransportProtocolNumber(protocol) {
	case header.TCPProtocolNumber:
	case header.UDPProtocolNumber:
		if len(segment) < header.UDPMinimumSize || header.UDP(segment).Checksum() == 0 && len(addrs) == 8 {
			return true // IPv4 permits datagrams without a checksum
		}
	default:
		return true
	}
	return checksum.Final(checksum.Sum(segment, checksum.Sum(addrs, uint32(protocol)+uint32(len(segment))))) == 0
}
