package port

import (
	"cmp"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
	"github.com/overweave/overweave/mesh/overlay"
)

// packetWriter writes frames in batches, each preceded by a virtio network header.
type packetWriter struct {
	segmentWriter
	headers [packetBatch]mmsg.Header
	iovecs  [packetBatch][2]unix.Iovec
	vnet    [packetBatch][vnetLen]byte
	own     []overlay.Frame // memory for Write
	frames  []overlay.Frame
	err     error
	put     func(fd uintptr)
}

func newPacketWriter(d *device) *packetWriter {
	w := new(packetWriter)
	w.device, w.put = d, w.writeAll
	return w
}

func (w *packetWriter) write(frames []overlay.Frame) error {
	w.frames, w.err = frames, nil
	err := w.device.raw.Control(w.put)
	w.frames = nil
	clear(w.iovecs[:])
	if err := cmp.Or(err, w.err); err != nil {
		return w.device.fail("write", err)
	}
	return nil
}

func (w *packetWriter) writeAll(fd uintptr) {
	for len(w.frames) > 0 && w.err == nil {
		n := 0
		for n < min(len(w.frames), packetBatch) && putVnet(&w.vnet[n], &w.frames[n]) == nil {
			w.setFrame(n, w.frames[n].Data)
			n++
		}
		if n == 0 { // the frame's GSO metadata is invalid
			w.frames = w.frames[1:]
			w.refuse()
			continue
		}
		w.frames = w.frames[w.send(fd, n):]
	}
}

// setFrame points message i at a frame and its header.
func (w *packetWriter) setFrame(i int, frame []byte) {
	iov := &w.iovecs[i]
	iov[0].Base, iov[1].Base = &w.vnet[i][0], unsafe.SliceData(frame)
	iov[0].SetLen(vnetLen)
	iov[1].SetLen(len(frame))
	w.headers[i].Msg = unix.Msghdr{Iov: &iov[0]}
	w.headers[i].Msg.SetIovlen(len(iov))
}

// send sends the first n frames, whose messages are ready, and returns the number of frames that were handled.
func (w *packetWriter) send(fd uintptr, n int) (done int) {
	sent, errno := mmsg.SendRaw(fd, w.headers[:n])
	switch {
	case errno == unix.ENXIO || errno == unix.ENODEV: // the interface was removed
		w.err = os.NewSyscallError("sendmmsg", errno)
		return n
	case errno == unix.EINVAL && w.frames[0].Segments.Protocol != 0: // a kind of GSO frame that this kernel does not support
		w.writeSegments(&w.frames[0], func(segment []byte) bool {
			w.vnet[0] = [vnetLen]byte{}
			w.setFrame(0, segment)
			sent, _ := mmsg.SendRaw(fd, w.headers[:1])
			return sent == 1
		})
		return 1
	case errno != 0: // the first frame was refused
		w.refuse()
		return 1
	}
	return sent
}
