package udp

import (
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
)

const (
	maxSegments = 64    // datagrams in one message; the limit of the first kernels with UDP_SEGMENT
	maxGSOLen   = 65000 // bytes in one message
)

// batchWriter writes to the endpoints of a socket. With segmentation offload (UDP_SEGMENT), it
// combines consecutive datagrams of the same size and destination into one message, which the
// kernel or the network card segments.
type batchWriter struct {
	batch
	counts [maxBatch]int // datagrams in each header

	// These closures are created once, so that writing does not allocate.
	try  func(fd uintptr)
	wait func(fd uintptr) bool
}

func newBatchWriter() *batchWriter {
	w := new(batchWriter)
	w.try = func(fd uintptr) { w.done, w.errno = mmsg.SendRaw(fd, w.headers[:w.n]) }
	w.wait = func(fd uintptr) bool {
		w.try(fd)
		return w.errno != unix.EAGAIN
	}
	return w
}

// write sends messages from the start of msgs, and returns how many were sent.
func (w *batchWriter) write(e *endpoint, msgs []Message) (int, error) {
	useGSO := e.gsoErr == nil
	n, err := w.writeOnce(e, msgs, useGSO)
	if useGSO && w.counts[0] > 1 && (err == unix.EIO || err == unix.EINVAL) {
		// EIO means that the route to this destination leads through IPsec. EINVAL means that the
		// datagrams exceed the path MTU; retrying without GSO turns that into EMSGSIZE.
		if err == unix.EIO {
			e.noGSO.add(msgs[0].Remote.Addr())
		}
		return w.writeOnce(e, msgs, false)
	}
	return n, err
}

// writeOnce sends one batch. The first attempt bypasses the runtime's write lock, which is needed
// only to wait for room in the socket's buffer.
func (w *batchWriter) writeOnce(e *endpoint, msgs []Message, useGSO bool) (int, error) {
	msgs = msgs[:min(len(msgs), maxBatch)]
	w.n = 0
	singly := 0 // the messages before this index belong to a run that must not use GSO
	for first, iovec := 0, 0; first < len(msgs); w.n++ {
		n := 1
		if useGSO && first >= singly {
			n = runLength(msgs[first:])
		}
		if n > 1 && e.noGSO.has(msgs[first].Remote.Addr()) {
			singly, n = first+n, 1
		}

		iovecs := w.gather(iovec, msgs[first:first+n])
		w.setDestination(e, &msgs[first], w.prepare(w.n, iovec, iovecs), n)
		iovec += iovecs
		w.counts[w.n] = n
		first += n
	}
	err := e.raw.Control(w.try)
	if err == nil && w.errno == unix.EAGAIN {
		err = e.raw.Write(w.wait)
	}
	if err != nil {
		return 0, err
	}
	headers, err := w.result()
	sent := 0
	for _, n := range w.counts[:headers] {
		sent += n
	}
	return sent, err
}

// gather points the iovecs starting at index first to the data of msgs, and returns the number of
// iovecs used. Datagrams that are adjacent in memory share an iovec, which the kernel copies
// faster.
func (w *batchWriter) gather(first int, msgs []Message) (n int) {
	var end uintptr
	for i := range msgs {
		data := msgs[i].Data
		start := uintptr(unsafe.Pointer(unsafe.SliceData(data)))
		if n > 0 && start == end {
			last := &w.iovecs[first+n-1]
			last.SetLen(int(last.Len) + len(data))
		} else {
			w.setData(first+n, data)
			n++
		}
		end = start + uintptr(len(data))
	}
	return n
}

// setDestination sets the address and the control messages of header h, which holds n datagrams
// starting with m.
func (w *batchWriter) setDestination(e *endpoint, m *Message, h *unix.Msghdr, n int) {
	control := w.controlOf(w.n)
	h.Namelen = putSockaddr(&w.names[w.n], m.Remote, e.v6)
	length := putSource(control, m.Local, m.Remote.Addr())
	length += putClass(control[length:], m.Class, m.Remote.Addr())
	if n > 1 {
		length += putNumber(control[length:], unix.SOL_UDP, unix.UDP_SEGMENT, len(m.Data), 2)
	}
	if length > 0 {
		h.Control = &control[0]
		h.SetControllen(length)
	}
}

// runLength returns how many messages at the start of msgs can be combined into one GSO message.
func runLength(msgs []Message) int {
	first := &msgs[0]
	size, total, n := len(first.Data), len(first.Data), 1
	if size == 0 || !first.DontFragment {
		return 1
	}
	for ; n < len(msgs) && n < maxSegments; n++ {
		m := &msgs[n]
		total += len(m.Data)
		if len(m.Data) > size || len(m.Data) == 0 || total > maxGSOLen || m.Remote != first.Remote ||
			m.Local != first.Local || m.Class != first.Class {
			break
		}
		if len(m.Data) < size {
			return n + 1 // only the last datagram may be shorter
		}
	}
	return n
}
