package port

import (
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// segmentWriter is the common part of both writers. It segments the GSO frames that the kernel must
// not get or has refused.
type segmentWriter struct {
	device   *device
	joinable func(dst overlay.MAC) bool // see TAP.JoinDatagrams; may be nil
	segments []overlay.Frame
	arena    []byte // the data of segments
}

func (w *segmentWriter) refuse() { w.device.counters.refused.Add(1) }

// splitDatagrams passes frames to write, in order, but replaces each UDP GSO frame with its datagrams,
// unless the kernel is known to do that.
//
// Linux splits a GSO frame only for a UDP socket, or for a device that lacks the offload. Bridges and
// veth pairs pass the frame on, and a packet socket behind them reads it as one long datagram. Sandboxes
// such as gVisor receive in this way, which would then get wrong data. TCP GSO frames are safe, because
// a byte stream has no message boundaries.
func (w *segmentWriter) splitDatagrams(frames []overlay.Frame, write func([]overlay.Frame) error) error {
	for {
		i := slices.IndexFunc(frames, w.mustSplit)
		if i < 0 {
			return write(frames)
		}
		if err := write(frames[:i]); err != nil {
			return err
		}
		if err := w.split(&frames[i], write); err != nil {
			return err
		}
		frames = frames[i+1:]
	}
}

func (w *segmentWriter) mustSplit(f overlay.Frame) bool {
	if !hasDatagrams(&f) {
		return false
	}
	if w.joinable == nil || len(f.Data) < overlay.HeaderLen {
		return true
	}

	// The sender's kernel may allow more datagrams in a frame than this kernel does.
	payload := len(f.Data) - int(f.Segments.Transport) - packet.UDPHeader
	if payload > packet.MaxDatagrams*int(f.Segments.Size) {
		return true
	}

	return !w.joinable(overlay.MAC(f.Data))
}

// split passes the segments of a GSO frame to write, in batches. A frame that does not match its GSO
// metadata is counted as refused.
func (w *segmentWriter) split(f *overlay.Frame, write func([]overlay.Frame) error) error {
	s, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		w.refuse()
		return nil
	}
	for s.NextLen() > 0 {
		w.segments, w.arena = w.segments[:0], w.arena[:0]
		for n := s.NextLen(); n > 0 && len(w.segments) < ringEntries; n = s.NextLen() {
			start := len(w.arena)
			w.arena = slices.Grow(w.arena, n)[:start+n]
			s.Next(w.arena[start:])
			w.segments = append(w.segments, overlay.Frame{Data: w.arena[start:]})
		}
		if err := write(w.segments); err != nil {
			return err
		}
	}
	return nil
}

// writeSegments calls put with each segment of a GSO frame that the kernel has refused, and counts a
// segment as refused if put returns false.
func (w *segmentWriter) writeSegments(f *overlay.Frame, put func(segment []byte) bool) {
	w.device.cut.Store(true)
	_ = w.split(f, func(segments []overlay.Frame) error { // never fails
		for _, segment := range segments {
			if !put(segment.Data) {
				w.refuse()
			}
		}
		return nil
	})
}
