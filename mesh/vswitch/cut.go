package vswitch

import (
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	cutFrames = 128
	cutArena  = 2 * portBuffer // holds any segment
)

// A cutter collects frames in batches, and splits the GSO frames among them. It keeps its memory between uses.
type cutter struct {
	frames []overlay.Frame
	arena  []byte // holds the segments of the current batch
}

var cutters = sync.Pool{New: func() any { return &cutter{arena: make([]byte, 0, cutArena)} }}

// cut segments the GSO frames among frames, and passes the result to give, in order and in batches.
// give must not retain the frames. cut drops frames that do not match their Segments.
func cut(frames []overlay.Frame, give func([]overlay.Frame)) {
	if !slices.ContainsFunc(frames, func(f overlay.Frame) bool { return f.Segments.Protocol != 0 }) {
		give(frames)
		return
	}

	c := cutters.Get().(*cutter)
	defer cutters.Put(c)
	for _, f := range frames {
		c.add(f, give)
	}
	c.flush(give)
}

// add adds a frame or its segments, and passes each full batch to give.
func (c *cutter) add(f overlay.Frame, give func([]overlay.Frame)) {
	s, err := overlay.NewSegmenter(f.Data, f.Segments)
	if err != nil {
		return
	}

	isGSO := f.Segments.Protocol != 0
	f.Segments = overlay.Segments{}
	for n := s.NextLen(); n > 0; n = s.NextLen() {
		if len(c.frames) == cutFrames || n > cap(c.arena)-len(c.arena) {
			c.flush(give)
		}

		if isGSO {
			end := len(c.arena) + n
			f.Data, c.arena = c.arena[len(c.arena):end:end], c.arena[:end]
			s.Next(f.Data)
		} else {
			s.Skip() // an ordinary frame needs no copy
		}
		c.frames = append(c.frames, f)
	}
}

// flush passes the remaining frames to give.
func (c *cutter) flush(give func([]overlay.Frame)) {
	if len(c.frames) > 0 {
		give(c.frames)
	}
	clear(c.frames)
	c.frames, c.arena = c.frames[:0], c.arena[:0]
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

// ReadFrames implements [overlay.SegmentedPort].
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

// WriteFrames implements [overlay.SegmentedPort].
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
