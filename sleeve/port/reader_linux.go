package port

import (
	"syscall"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
	"github.com/overweave/overweave/sleeve/internal/poll"
)

// reader is the common part of the readers of both ports. While the caller keeps up, it returns each
// batch as it was read. Otherwise it moves the kernel's backlog into a fair queue.
type reader struct {
	poll     poll.Reader
	counters *counters
	queue    fq.Queue
	source   fq.Source
	turn     []overlay.Frame // the frames that borrow returns
	pending  []overlay.Frame // the part of turn that read has not returned yet

	// The function that was passed to init sets these fields.
	frames  [fq.TurnFrames]overlay.Frame
	n       int  // frames in the batch
	more    bool // the kernel may have more frames
	inArena bool // the frames lie in queue.Arena
	err     error
}

// init sets the function that reads a batch without blocking. fill must return false if there was
// no frame.
func (r *reader) init(c *counters, fill func(fd uintptr) bool) {
	forward := func(frames []overlay.Frame) { r.turn = append(r.turn, frames...) }
	r.counters, r.source = c, fq.Source{Forward: forward, Counters: &c.queue}
	r.poll.Init(fill)
}

// borrow blocks until it has frames or has failed. The frames are valid until the next call.
func (r *reader) borrow(raw syscall.RawConn) ([]overlay.Frame, error) {
	clear(r.turn)
	for r.turn = r.turn[:0]; len(r.turn) == 0; {
		r.n, r.more, r.err = 0, false, nil
		if err := r.poll.Read(raw, r.queue.Empty()); err != nil {
			return nil, err // queued frames must wait, because reads fail until the caller renews the deadline
		}
		if r.schedule(r.frames[:r.n]); r.err != nil && len(r.turn) == 0 {
			r.poll.Idle()
			return nil, r.err
		}
	}
	return r.turn, nil
}

// schedule takes a new batch, and adds the frames whose turn has come to r.turn.
func (r *reader) schedule(batch []overlay.Frame) {
	if !r.queue.Admit(r.more) {
		r.source.Forward(batch)
		return
	}
	now := time.Now()
	if r.inArena {
		r.queue.AddArena(now, &r.source, batch)
	} else {
		r.queue.Add(now, &r.source, batch)
	}
	r.queue.Serve(now)
}

// read copies borrowed frames into the buffers of the caller.
func (r *reader) read(frames []overlay.Frame, borrow func() ([]overlay.Frame, error)) (n int, err error) {
	for n < len(frames) && err == nil && (n == 0 || len(r.pending) > 0) {
		if len(r.pending) == 0 {
			r.pending, err = borrow()
			continue
		}
		from, to := &r.pending[0], &frames[n]
		r.pending = r.pending[1:]
		if len(from.Data) > cap(to.Data) {
			r.counters.tooLong.Add(1)
			continue
		}
		to.Data, to.Segments = append(to.Data[:0], from.Data...), from.Segments
		n++
	}
	return n, err
}
