package vswitch

import (
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// frameSlack is how much longer than the MTU a frame may be before Linux drops it.
	frameSlack = ether.HeaderLen + ether.TagLen
	// oversizeMemory is how long the status names the sender of a packet that was too long.
	oversizeMemory = time.Hour
)

// OversizedPacket describes a packet from another peer that was longer than the MTU of the local port, which means that
// the two hosts have different MTUs. The switch fragments such a packet, or answers it with an ICMP error.
type OversizedPacket struct {
	From   peer.Name `json:"from"`
	Length int       `json:"length"` // in bytes, without the Ethernet header
	At     time.Time `json:"at"`
}

// portLimit holds the MTU of the port, which takes a system call to read.
type portLimit struct {
	mtu    atomic.Int64 // zero if it is unknown
	latest atomic.Pointer[OversizedPacket]
}

// exceeded reports whether a frame is too long for the port. The host segments GSO frames by itself.
func (l *portLimit) exceeded(f *overlay.Frame) bool {
	mtu := int(l.mtu.Load())
	return len(f.Data) > mtu+frameSlack && mtu > 0 && f.Segments.Protocol == 0
}

// read updates the MTU from a port, which may be nil.
func (l *portLimit) read(p overlay.SegmentedPort) {
	if p != nil {
		l.mtu.Store(int64(p.MTU()))
	}
}

func (l *portLimit) status() OversizedPacket {
	if p := l.latest.Load(); p != nil && time.Since(p.At) < oversizeMemory {
		return *p
	}
	return OversizedPacket{}
}

// addOversized adds a frame that is too long for the port, as a router would, because the host's bridge would
// drop the frame silently. Weave Net without fast datapath gives its containers an MTU of 65535, and its peers
// cannot learn ours.
func (s *Switch) addOversized(b *batch, f *overlay.Frame) {
	s.limit.read(s.port)
	if !s.limit.exceeded(f) { // the MTU has been raised
		b.local = append(b.local, *f)
		return
	}
	mtu := int(s.limit.mtu.Load())
	s.limit.latest.Store(&OversizedPacket{From: f.Src, Length: len(f.Data) - overlay.HeaderLen, At: time.Now()})
	if reply, ok := s.refusal(f.Data, mtu); ok {
		s.apply(b, s.forwarder.Outbound(overlay.MAC(reply)), &overlay.Frame{Data: reply})
		return
	}
	fragments, ok := ippacket.NewFragmenter(f.Data, mtu)
	if !ok {
		b.local = append(b.local, *f) // some ports take it
		return
	}
	for data, more := fragments.AppendNext(nil); more; data, more = fragments.AppendNext(nil) {
		fragment := *f
		fragment.Data = data
		b.local = append(b.local, fragment)
	}
}

// refusal returns the ICMP error for a packet that must not be fragmented. There is no error for a flooded
// frame, whose receiver may be on a host with a larger MTU.
func (s *Switch) refusal(frame []byte, mtu int) (reply []byte, ok bool) {
	at, v6, isIP := ippacket.Find(frame)
	host, _ := s.forwarder.Station(overlay.MAC(frame))
	switch {
	case !isIP, host != s.self:
		return nil, false
	case v6 && mtu < ippacket.MinIPv6MTU, !v6 && !ippacket.DontFragment(frame[at:]):
		return nil, false
	}
	return ippacket.AppendTooBig(nil, frame, mtu)
}
