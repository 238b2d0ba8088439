package port

import (
	"encoding/binary"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
)

const (
	packetBatch = 32
	auxLen      = 20 // struct tpacket_auxdata
	auxWords    = (unix.SizeofCmsghdr + auxLen + 7) / 8
	auxSpace    = auxWords * 8
	auxVLAN     = 1 << 4 // TP_STATUS_VLAN_VALID
	auxTPID     = 1 << 6 // TP_STATUS_VLAN_TPID_VALID
)

// packetSource receives batches of packets into separate buffers, along with their metadata.
type packetSource struct {
	counters *counters

	headers [packetBatch]mmsg.Header
	iovecs  [packetBatch][2]unix.Iovec
	vnet    [packetBatch][vnetLen]byte
	names   [packetBatch]unix.RawSockaddrLinklayer
	aux     [packetBatch][auxWords]uint64
}

// into sets the buffer of packet i.
func (s *packetSource) into(i int, buf []byte) {
	s.iovecs[i][1].Base = unsafe.SliceData(buf)
	s.iovecs[i][1].SetLen(len(buf))
}

// receive reads at most n packets. done is false if no packet is available. The error is ENETDOWN
// once after the interface goes down. It is EINVAL once for each GSO frame that the kernel has
// dropped because the virtio network header cannot describe it.
func (s *packetSource) receive(fd uintptr, n int) (got int, err error, done bool) {
	for i := range s.headers[:n] {
		h := &s.headers[i].Msg
		s.iovecs[i][0].Base = &s.vnet[i][0]
		s.iovecs[i][0].SetLen(vnetLen)
		*h = unix.Msghdr{Iov: &s.iovecs[i][0], Name: (*byte)(unsafe.Pointer(&s.names[i])), Namelen: unix.SizeofSockaddrLinklayer}
		h.SetIovlen(len(s.iovecs[i]))
		h.Control = (*byte)(unsafe.Pointer(&s.aux[i]))
		h.SetControllen(auxSpace)
	}
	got, errno := mmsg.ReceiveRaw(fd, s.headers[:n])
	switch errno {
	case 0:
		return got, nil, true
	case unix.EAGAIN:
		return 0, nil, false
	case unix.EINVAL:
		s.counters.malformed.Add(1)
	}
	return 0, os.NewSyscallError("recvmmsg", errno), true
}

// accept returns the length of the frame in packet i. It reports false for a packet that this host
// has sent, and for a malformed or truncated packet, which it counts.
func (s *packetSource) accept(i int) (n int, ok bool) {
	switch h := &s.headers[i]; {
	case s.names[i].Pkttype == unix.PACKET_OUTGOING:
	case h.Len < vnetLen:
		s.counters.malformed.Add(1)
	case h.Msg.Flags&unix.MSG_TRUNC != 0:
		s.counters.tooLong.Add(1)
	default:
		return int(h.Len) - vnetLen, true
	}
	return 0, false
}

// tag returns the VLAN tag that the kernel has removed from packet i.
func (s *packetSource) tag(i int) (tag [vlanTag]byte, ok bool) {
	h := (*unix.Cmsghdr)(unsafe.Pointer(&s.aux[i]))
	if int(s.headers[i].Msg.Controllen) < unix.CmsgLen(auxLen) || h.Level != unix.SOL_PACKET || h.Type != unix.PACKET_AUXDATA {
		return tag, false
	}
	data := unsafe.Slice((*byte)(unsafe.Pointer(&s.aux[i])), auxSpace)[unix.CmsgLen(0):]
	status := binary.NativeEndian.Uint32(data)
	tpid := uint16(unix.ETH_P_8021Q)
	if status&auxTPID != 0 {
		tpid = binary.NativeEndian.Uint16(data[18:])
	}
	binary.BigEndian.PutUint16(tag[:], tpid)
	binary.BigEndian.PutUint16(tag[2:], binary.NativeEndian.Uint16(data[16:]))
	return tag, status&auxVLAN != 0
}

// A backlog holds the rest of a batch, beginning with a GSO frame that the port has to segment itself.
type backlog struct {
	source  packetSource
	packets [packetBatch][]byte
	got     int // packets in the batch
	next    int // index of the next packet to unpack
	unpack  unpacker
}

// empty reports whether all packets have been unpacked.
func (b *backlog) empty() bool { return b.next == b.got && b.unpack.empty() }

// unpackInto copies segments into the buffers of frames, and returns the number of filled buffers.
func (b *backlog) unpackInto(frames []overlay.Frame) (n int) {
	for n < len(frames) && !b.empty() {
		if b.unpack.empty() {
			b.startPacket(b.next)
			b.next++
		}
		n += b.unpack.fill(frames[n:])
	}
	return n
}

// startPacket begins to unpack a packet.
func (b *backlog) startPacket(i int) {
	if n, ok := b.source.accept(i); ok {
		b.unpack.start(b.source.vnet[i][:], b.packets[i][:n])
		b.unpack.tag, b.unpack.tagged = b.source.tag(i)
	}
}

// packetFrameReader reads frames and GSO frames from a packet socket.
type packetFrameReader struct {
	reader
	source  packetSource
	buffers []byte   // one buffer of fq.MaxFrame bytes for each packet of a batch
	rest    *backlog // nil until needed
}

func newPacketDirect(c *counters) *packetFrameReader {
	r := &packetFrameReader{source: packetSource{counters: c}, buffers: make([]byte, packetBatch*fq.MaxFrame)}
	r.init(c, r.fill)
	return r
}

// fill reads until there is a frame. It returns false if there are no more packets.
func (r *packetFrameReader) fill(fd uintptr) bool {
	for r.n == 0 {
		for i := range packetBatch {
			r.frames[i].Data = r.buffers[i*fq.MaxFrame:][:fq.MaxFrame:fq.MaxFrame]
			r.source.into(i, r.frames[i].Data)
		}
		if r.rest != nil && !r.rest.empty() {
			r.n, r.more = r.rest.unpackInto(r.frames[:packetBatch]), true
			continue
		}
		got, err, done := r.source.receive(fd, packetBatch)
		if !done {
			return false
		}
		r.takeAll(got)
		bytes := 0
		for i := range got {
			bytes += int(r.source.headers[i].Len)
		}
		r.more, r.err = got == packetBatch || bytes >= fq.ReadBytes, err
		if err != nil {
			return true
		}
	}
	return true
}

// takeAll handles the packets that were read.
func (r *packetFrameReader) takeAll(got int) {
	for i := range got {
		if !r.take(i) {
			r.cut(i, got)
			return
		}
	}
}

// cut copies a packet and the rest of its batch to the backlog.
func (r *packetFrameReader) cut(first, got int) {
	if r.rest == nil {
		r.rest = &backlog{unpack: newUnpacker(r.counters)}
	}
	r.rest.source, r.rest.next, r.rest.got = r.source, first, got
	clear(r.rest.source.iovecs[:])
	for i := first; i < got; i++ {
		r.rest.packets[i] = append(r.rest.packets[i][:0], r.frames[i].Data...)
	}
}

// take appends packet i to the batch by swapping buffers, or drops the packet. It returns false for
// a GSO frame that does not match its virtio network header, which is the case for tunnelled
// frames. The caller must segment such a frame.
func (r *packetFrameReader) take(i int) bool {
	n, ok := r.source.accept(i)
	if !ok {
		return true
	}
	data := r.frames[i].Data
	tag, tagged := r.source.tag(i)
	if tagged && n+vlanTag > len(data) {
		r.counters.tooLong.Add(1)
		return true
	}
	s, _, err := parseFrame(r.source.vnet[i][:], data[:n])
	switch {
	case err != nil && s.Protocol != 0:
		return false
	case err != nil:
		r.counters.malformed.Add(1)
		return true
	}
	if tagged {
		insertTag(data, n, tag)
		n += vlanTag
		if s.Protocol != 0 {
			s.Transport += vlanTag
		}
	}
	r.frames[i].Data = r.frames[r.n].Data
	r.frames[r.n].Data, r.frames[r.n].Segments = data[:n], s
	r.n++
	return true
}
