package port

import (
	"errors"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// cacheLine is the alignment of the frames that are read.
const cacheLine = 64

// tapFrameReader reads frames and GSO frames from one queue of a TAP device.
type tapFrameReader struct {
	reader
	prefetcher prefetcher
}

func (r *tapFrameReader) init(c *counters) {
	r.reader.init(c, r.fill)
	r.inArena = true
}

// fill reads frames back to back into the arena, until the batch is full or there are no more
// frames.
func (r *tapFrameReader) fill(fd uintptr) bool {
	arena, total := r.queue.Arena(), 0
	for r.n < len(r.frames) && total < fq.ReadBytes {
		buf := arena[total : total+fq.MaxFrame]
		n, errno := r.prefetcher.read(fd, buf)
		switch errno {
		case 0:
			total += (n + cacheLine - 1) &^ (cacheLine - 1)
			r.take(buf, n)
		case unix.EINTR:
		case unix.EAGAIN:
			return r.n > 0
		default:
			r.err = os.NewSyscallError("read", errno)
			return true
		}
	}
	r.more = true
	return true
}

// take adds a frame to the batch. n bytes were read into buf, beginning with the virtio network header.
func (r *tapFrameReader) take(buf []byte, n int) {
	switch {
	case n < vnetLen:
		r.counters.malformed.Add(1)
		return
	case n >= len(buf): // truncated, or exactly as long as the buffer
		r.counters.tooLong.Add(1)
		return
	}
	s, _, err := parseFrame(buf[:vnetLen], buf[vnetLen:n])
	if err != nil {
		r.counters.malformed.Add(1)
		return
	}
	r.frames[r.n] = overlay.Frame{Data: buf[vnetLen:n], Segments: s}
	r.n++
}

// tapWriter writes frames, each preceded by a virtio network header.
type tapWriter struct {
	segmentWriter
	header [vnetLen]byte
	iovecs [2]unix.Iovec
	own    []overlay.Frame // memory for the frames of one call
	frames []overlay.Frame
	ring   *ring

	coalescer *packet.Coalescer

	err error
	put func(fd uintptr)
}

func newTAPWriter(d *device, joinable func(dst overlay.MAC) bool) *tapWriter {
	w := &tapWriter{coalescer: packet.NewUDPCoalescer(joinable)}
	w.joinable = joinable
	w.device, w.put = d, w.writeAll
	w.iovecs[0].Base = &w.header[0]
	w.iovecs[0].SetLen(vnetLen)
	return w
}

func (w *tapWriter) write(q *tapQueue, frames []overlay.Frame) error {
	w.frames, w.ring, w.err = frames, &q.ring, nil
	err := q.raw.Control(w.put)
	w.frames, w.iovecs[1].Base = nil, nil
	return errors.Join(err, w.err)
}

func (w *tapWriter) writeAll(fd uintptr) {
	var written uint64
	for i := range w.frames {
		if i%ringEntries == 0 {
			written = w.ring.write(fd, w.frames[i:min(i+ringEntries, len(w.frames))])
		}
		if written&(1<<(i%ringEntries)) != 0 {
			continue
		}
		f := &w.frames[i]
		if putVnet(&w.header, f) != nil {
			w.refuse()
			continue
		}
		errno := w.writeOne(fd, f.Data)
		switch {
		case errno == 0:
		case errno == unix.EBADFD: // the device was removed
			w.err = os.NewSyscallError("writev", errno)
			return
		case errno == unix.EINVAL && f.Segments.Protocol != 0: // a kind of GSO frame that this kernel does not support
			w.header = [vnetLen]byte{}
			w.writeSegments(f, func(segment []byte) bool { return w.writeOne(fd, segment) == 0 })
		default:
			w.refuse()
		}
	}
}

func (w *tapWriter) writeOne(fd uintptr, frame []byte) syscall.Errno {
	w.iovecs[1].Base = unsafe.SliceData(frame)
	w.iovecs[1].SetLen(len(frame))
	_, _, errno := unix.RawSyscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&w.iovecs[0])), uintptr(len(w.iovecs)))
	return errno
}
