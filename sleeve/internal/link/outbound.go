package link

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// A Treatment says how a link sends a frame, or that it drops the frame.
type Treatment uint8

const (
	SendDF        Treatment = iota // send in a datagram that must not be fragmented
	SendWithoutDF                  // send in a datagram that the network may fragment
	SendFragments                  // fragment the inner packet, and send each fragment as with SendDF
	ReplyTooBig                    // drop, and send an ICMP error with the MTU to the sender
	Discard                        // drop silently
)

const (
	// MaxOutbound is the maximum number of datagrams in one write. At an MTU of 1500, they fill two
	// GSO packets of 64 KiB, so that no third packet has to cross the network stack for a
	// remainder.
	MaxOutbound   = 90
	OutboundArena = 3 << 16 // size in bytes of the buffer for those datagrams
)

// Outbound is the part of a sender that does not depend on the protocol. It counts the frames of
// one call of Send, fragments IP packets, and collects ICMP errors.
type Outbound struct {
	base     *Base
	fragment []byte
	replies  []overlay.Frame
	frames   uint64
	bytes    uint64
}

// Begin resets s at the start of a call of Send.
func (s *Outbound) Begin(l *Base) { s.base, s.frames, s.bytes = l, 0, 0 }

// Sent counts a frame.
func (s *Outbound) Sent(f *overlay.Frame) {
	s.frames++
	s.bytes += uint64(len(f.Data))
}

// End ends a call of Send, and returns the ICMP errors for the senders of frames that were too long.
func (s *Outbound) End() (replies []overlay.Frame) {
	s.base.sentFrames.Add(s.frames)
	s.base.sentBytes.Add(s.bytes)
	s.base = nil
	replies, s.replies = s.replies, nil
	return replies
}

// Fragment splits an IPv4 packet into fragments that fit mtu, and calls send for each fragment.
func (s *Outbound) Fragment(f *overlay.Frame, mtu int, send func(*overlay.Frame)) {
	fragments, ok := ippacket.NewFragmenter(f.Data, mtu)
	if !ok {
		s.base.Drops.Add(DropMalformed, 1)
		return
	}
	fragment := *f
	for more := true; more; {
		s.fragment, more = fragments.AppendNext(s.fragment[:0])
		if more {
			fragment.Data = s.fragment
			send(&fragment)
		}
	}
}

// ReplyTooBig drops a frame and prepares an ICMP error for its sender, unless the rate limit is reached.
func (s *Outbound) ReplyTooBig(f *overlay.Frame, mtu int) {
	reason := DropTooBig
	if s.base.allowICMP(time.Now()) {
		if data, ok := ippacket.AppendTooBig(nil, f.Data, mtu); ok {
			s.replies = append(s.replies, overlay.Frame{Data: data, Src: f.Dst, Dst: f.Src})
			reason = dropTooBigReplied
		}
	}
	s.base.Drops.Add(reason, 1)
}

// Write writes datagrams to the socket. If the socket refuses a datagram, Write counts it as
// dropped and continues with the next.
func (l *Base) Write(messages []udp.Message) { l.WriteTo(nil, messages) }

// WriteTo is like Write, but uses w instead of the socket unless w is nil.
func (l *Base) WriteTo(w Writer, messages []udp.Message) {
	if w == nil {
		w = l.Local.Conn
	}
	for len(messages) > 0 {
		n, err := w.WriteBatch(messages)
		if l.Local.Pacer != nil {
			l.Local.Pacer.charge(messages[:n])
		}
		messages = messages[n:]
		if err == nil || len(messages) == 0 {
			if n == 0 {
				return // the socket violates its contract: do not loop
			}
			continue
		}
		if messages[0].Local.IsValid() && (errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENETUNREACH)) {
			// The host may have lost this source address, for example through DHCP. Let the routing
			// table select another address; the peer will follow the change.
			if l.SourceRefused != nil {
				l.SourceRefused(messages[0].Local)
			}
			for i := range messages {
				messages[i].Local = netip.Addr{}
			}
			continue
		}
		messages = messages[1:]
		switch {
		case errors.Is(err, syscall.EMSGSIZE):
			l.Drops.Add(dropPathTooSmall, 1)
			l.PathTooSmall()
		case errors.Is(err, net.ErrClosed):
			l.Drops.Add(dropSocket, 1+len(messages))
			return
		default:
			l.Drops.Add(dropSocket, 1)
		}
	}
}
