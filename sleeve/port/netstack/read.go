package netstack

import (
	"fmt"
	"net"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/overweave/overweave/mesh/overlay"
)

// ReadFrames blocks until the stack has sent at least one frame, and returns TCP GSO frames intact;
// see [overlay.SegmentedPort]. Do not mix calls to Read and ReadFrames.
func (p *Port) ReadFrames(frames []overlay.Frame) (int, error) {
	if len(p.batch) < len(frames) {
		p.batch = make([]*stack.PacketBuffer, len(frames))
	}
	for {
		n, open := p.link.take(p.batch[:len(frames)])
		if !open {
			return 0, p.errClosed()
		}
		done := 0
		for i, packet := range p.batch[:n] {
			if p.copyFrame(&frames[done], packet) {
				done++
			}
			packet.DecRef()
			p.batch[i] = nil
		}
		if done > 0 {
			return done, nil
		}
		<-p.link.ready
	}
}

func (p *Port) errClosed() error { return fmt.Errorf("netstack: port %s: %w", p.name, net.ErrClosed) }

// copyFrame copies a packet into the buffer of f and sets the GSO metadata. It reports whether that
// succeeded.
func (p *Port) copyFrame(f *overlay.Frame, packet *stack.PacketBuffer) bool {
	size := packet.Size()
	if size > cap(f.Data) {
		p.tooLong.Add(1)
		return false
	}
	f.Data = f.Data[:size]
	views, skip := packet.AsViewList()
	at := 0
	for v := views.Front(); v != nil; v = v.Next() {
		b := v.AsSlice()
		cut := min(skip, len(b))
		skip -= cut
		at += copy(f.Data[at:], b[cut:])
	}
	f.Segments = overlay.Segments{}
	gso := &packet.GSOOptions
	if gso.Type == stack.GSONone || !gso.NeedsCsum {
		return true
	}
	l4 := overlay.HeaderLen + int(gso.L3HdrLen)
	if packet.Data().Size() <= int(gso.MSS) {
		return overlay.CompleteChecksum(f.Data, l4, int(gso.CsumOffset)) == nil
	}
	f.Segments = overlay.Segments{Protocol: overlay.TCP4, Size: gso.MSS, Transport: uint16(l4)}
	if gso.Type == stack.GSOTCPv6 {
		f.Segments.Protocol = overlay.TCP6
	}
	return true
}

// Read is like ReadFrames, but segments GSO frames; see [overlay.Port].
func (p *Port) Read(bufs [][]byte, sizes []int) (int, error) { return p.plain.Read(bufs, sizes) }
