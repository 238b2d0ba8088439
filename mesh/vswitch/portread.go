package vswitch

import (
	"errors"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	portBatch  = 64
	portBuffer = 1<<16 + overlay.HeaderLen // the largest IP packet and its header
)

// queueReaders returns a function for each queue of a port, which may be nil. Each call of such a
// function returns frames that are valid until its next call.
func queueReaders(port overlay.SegmentedPort) (readers []func() ([]overlay.Frame, error)) {
	if port == nil {
		return nil
	}
	queues, read := 1, func(_ int, frames []overlay.Frame) (int, error) { return port.ReadFrames(frames) }
	if p, ok := port.(overlay.QueuedPort); ok {
		queues, read = p.Queues(), p.ReadQueue
	}
	for queue := range queues {
		r := &queueReader{port: port, queue: queue, read: read}
		r.lender, _ = port.(overlay.LendingPort)
		readers = append(readers, r.next)
	}
	return readers
}

// A queueReader borrows the frames of a queue if it can, and otherwise reads them into its own buffers.
type queueReader struct {
	port   overlay.SegmentedPort
	queue  int
	lender overlay.LendingPort // nil if the port does not lend frames
	read   func(queue int, frames []overlay.Frame) (int, error)

	frames [portBatch]overlay.Frame
	bufs   []byte
}

func (r *queueReader) next() ([]overlay.Frame, error) {
	if r.lender != nil {
		if frames, err := r.lender.BorrowFrames(r.port, r.queue); !errors.Is(err, errors.ErrUnsupported) {
			return frames, err
		}
		r.lender = nil
	}
	if r.bufs == nil {
		r.bufs = make([]byte, portBatch*portBuffer)
	}
	for i := range r.frames {
		r.frames[i] = overlay.Frame{Data: r.bufs[i*portBuffer:][:portBuffer:portBuffer]}
	}
	n, err := r.read(r.queue, r.frames[:])
	if err != nil {
		return nil, err
	}
	return r.frames[:n], nil
}
