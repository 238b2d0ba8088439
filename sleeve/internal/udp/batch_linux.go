package udp

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
	"github.com/overweave/overweave/sleeve/internal/poll"
)

const maxBatch = 96

// batch is the memory for one call of recvmmsg or sendmmsg.
type batch struct {
	headers [maxBatch]mmsg.Header
	iovecs  [maxBatch]unix.Iovec
	names   [maxBatch]unix.RawSockaddrInet6
	control [maxBatch][controlLen / 8]uint64

	n     int // headers in use
	done  int // messages received or sent
	errno syscall.Errno
}

// setData points iovec i to its data.
func (b *batch) setData(i int, data []byte) {
	b.iovecs[i].Base = unsafe.SliceData(data)
	b.iovecs[i].SetLen(len(data))
}

// prepare resets header i to use n iovecs, starting at index first.
func (b *batch) prepare(i, first, n int) *unix.Msghdr {
	h := &b.headers[i].Msg
	*h = unix.Msghdr{Iov: &b.iovecs[first], Name: (*byte)(unsafe.Pointer(&b.names[i])), Namelen: unix.SizeofSockaddrInet6}
	h.SetIovlen(n)
	return h
}

func (b *batch) controlOf(i int) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(&b.control[i])), controlLen)
}

// result returns the result of the system call, and drops the references to the caller's buffers.
func (b *batch) result() (int, error) {
	for i := range b.iovecs {
		b.iovecs[i].Base = nil
	}
	if b.errno != 0 {
		return 0, b.errno
	}
	return b.done, nil
}

// batchReader reads from one socket.
type batchReader struct {
	batch
	poll poll.Reader
}

func newBatchReader() *batchReader {
	r := new(batchReader)
	r.poll.Init(func(fd uintptr) bool {
		r.done, r.errno = mmsg.ReceiveRaw(fd, r.headers[:r.n])
		return r.errno != unix.EAGAIN
	})
	return r
}

// read receives a batch and returns the number of messages, which can be 0 unless wait is set.
func (r *batchReader) read(raw syscall.RawConn, msgs []Message, wait bool) (int, error) {
	r.n = min(len(msgs), maxBatch)
	for i := range r.n {
		r.setData(i, msgs[i].Data[:cap(msgs[i].Data)])
		h := r.prepare(i, i, 1)
		h.Control = (*byte)(unsafe.Pointer(&r.control[i]))
		h.SetControllen(controlLen)
	}
	if err := r.poll.Read(raw, wait); err != nil {
		return 0, err
	}
	n, err := r.result()
	if err == unix.EAGAIN {
		return 0, nil
	}
	for i := range n {
		m := &msgs[i]
		m.Data = m.Data[:min(int(r.headers[i].Len), cap(m.Data))]
		m.Remote = fromSockaddr(&r.names[i])
		m.Segment, m.Class, m.Local = parseControl(r.controlOf(i)[:min(int(r.headers[i].Msg.Controllen), controlLen)])
	}
	return n, err
}
