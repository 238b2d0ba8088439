package vswitch

import (
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/packet/segment"
	"github.com/overweave/overweave/mesh/overlay"
)

var cutters = sync.Pool{New: func() any { return new(segment.Cutter[overlay.Frame]) }}

// cut segments the GSO frames among frames, and passes the result to give, in order and in batches.
// give must not retain the frames. cut drops frames that do not match their Segments.
func cut(frames []overlay.Frame, give func([]overlay.Frame)) {
	if !slices.ContainsFunc(frames, func(f overlay.Frame) bool { return f.Segments.Protocol != 0 }) {
		give(frames)
		return
	}
	c := cutters.Get().(*segment.Cutter[overlay.Frame])
	defer cutters.Put(c)
	for _, f := range frames {
		layout := segment.Layout{Protocol: uint8(f.Segments.Protocol), Size: int(f.Segments.Size), Transport: int(f.Segments.Transport)}
		c.Add(f.Data, layout, func(data []byte) overlay.Frame {
			f.Data, f.Segments = data, overlay.Segments{}
			return f
		}, give)
	}
	c.Flush(give)
}

// cutting adds support for GSO frames to a port.
type cutting struct {
	overlay.Port
	bufs  [][]byte // reused by ReadFrames, which has only one caller
	sizes []int
	data  sync.Pool // of *[][]byte
}

// asSegmented returns p if it supports GSO frames, and otherwise wraps p in a port that segments them.
func asSegmented(p overlay.Port) overlay.SegmentedPort {
	if s, ok := p.(overlay.SegmentedPort); ok || p == nil {
		return s
	}
	return &cutting{Port: p, data: sync.Pool{New: func() any { return new([][]byte) }}}
}

// ReadFrames implements [SegmentedPort].
func (p *cutting) ReadFrames(frames []overlay.Frame) (int, error) {
	if len(p.bufs) < len(frames) {
		p.bufs, p.sizes = make([][]byte, len(frames)), make([]int, len(frames))
	}
	for i := range frames {
		p.bufs[i] = frames[i].Data[:cap(frames[i].Data)]
	}
	n, err := p.Read(p.bufs[:len(frames)], p.sizes[:len(frames)])
	for i := range frames[:n] {
		frames[i].Data, frames[i].Segments = p.bufs[i][:p.sizes[i]], overlay.Segments{}
	}
	return n, err
}

// WriteFrames implements [SegmentedPort].
func (p *cutting) WriteFrames(frames []overlay.Frame) (err error) {
	data := p.data.Get().(*[][]byte)
	defer p.data.Put(data)
	cut(frames, func(frames []overlay.Frame) {
		for i := range frames {
			*data = append(*data, frames[i].Data)
		}
		if err == nil {
			err = p.Write(*data)
		}
		clear(*data)
		*data = (*data)[:0]
	})
	return err
}
