// Package plain implements the Read method of a port on top of its ReadFrames method.
package plain

import (
	"sync/atomic"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	batchSize = 32
	// bufferSize holds the largest GSO frame with its Ethernet header and VLAN tags.
	bufferSize = 1<<16 + 32
)

// A Reader reads GSO frames in batches and returns their segments. It is not safe for concurrent use.
type Reader struct {
	readFrames         func([]overlay.Frame) (int, error)
	tooLong, malformed *atomic.Uint64

	batch   []overlay.Frame // allocated by the first Read, because most ports never need it
	pending []overlay.Frame // the part of batch that follows current
	current overlay.Segmenter
}

// NewReader returns a Reader that counts the frames that it drops in tooLong and malformed.
func NewReader(readFrames func([]overlay.Frame) (int, error), tooLong, malformed *atomic.Uint64) *Reader {
	return &Reader{readFrames: readFrames, tooLong: tooLong, malformed: malformed, current: overlay.Ended()}
}

// Read implements [overlay.Port].
func (r *Reader) Read(bufs [][]byte, sizes []int) (n int, err error) {
	for n < len(bufs) && err == nil {
		switch size := r.current.NextLen(); {
		case size > len(bufs[n]):
			r.tooLong.Add(1)
			r.current.Skip()
		case size > 0:
			r.current.Next(bufs[n])
			sizes[n] = size
			n++
		case len(r.pending) > 0:
			r.nextFrame()
		case n > 0:
			return n, nil // reading another batch could block
		default:
			err = r.nextBatch()
		}
	}
	return n, err
}

func (r *Reader) nextFrame() {
	if s, err := overlay.NewSegmenter(r.pending[0].Data, r.pending[0].Segments); err != nil {
		r.malformed.Add(1)
	} else {
		r.current = s
	}
	r.pending = r.pending[1:]
}

func (r *Reader) nextBatch() error {
	for len(r.batch) < batchSize {
		r.batch = append(r.batch, overlay.Frame{Data: make([]byte, bufferSize)})
	}
	n, err := r.readFrames(r.batch)
	r.pending = r.batch[:n]
	return err
}
