package odptest

import (
	"encoding/binary"
	"strings"
	"syscall"

	"github.com/mdlayher/genetlink"

	"github.com/overweave/overweave/odp/internal/fakefamily"
	"github.com/overweave/overweave/odp/internal/nla"
)

// request is a decoded request.
type request struct {
	sock         *socket
	typ, flags   uint16
	seq          uint32
	cmd          uint8
	dp           int32
	linkFlags    uint32 // of an rtnetlink request
	raw          []byte // after the header of the controller, the datapath or the link
	attrs        map[uint16][]byte
	dump, create bool
	reason       *string // for the acknowledgement; see refuse
}

// refuse returns errno, and attaches a reason to the acknowledgement.
func (r request) refuse(errno syscall.Errno, reason string) syscall.Errno {
	*r.reason = reason
	return errno
}

// handle answers all requests in a datagram, and delivers the packets that they send to tunnels.
func (k *Kernel) handle(s *socket, b []byte) error {
	defer k.carry(0) // runs after the lock is released
	k.mu.Lock()
	defer k.mu.Unlock()
	for len(b) > 0 {
		if len(b) < 20 {
			return syscall.EINVAL
		}
		n := int(binary.NativeEndian.Uint32(b))
		if n < 20 || n > len(b) {
			return syscall.EINVAL
		}
		k.one(s, b[:n])
		b = b[min(nla.Align(n), len(b)):]
	}
	return nil
}

func (k *Kernel) one(s *socket, b []byte) {
	r := request{
		sock: s, typ: binary.NativeEndian.Uint16(b[4:]), flags: binary.NativeEndian.Uint16(b[6:]),
		seq: binary.NativeEndian.Uint32(b[8:]), cmd: b[16], raw: b[20:], reason: new(string),
	}
	forController := !s.route && r.typ == controller
	switch {
	case s.route && len(b) >= 32:
		r.linkFlags, r.raw = number(b[24:28]), b[32:]
	case !forController && len(b) >= 24:
		r.dp, r.raw = int32(binary.NativeEndian.Uint32(b[20:])), b[24:]
	}
	var err error
	r.attrs, err = parseAttrs(r.raw)
	r.dump, r.create = r.flags&0x300 == 0x300, r.flags&0x400 != 0
	k.requests++
	if k.stale > 0 {
		k.stale--
		s.deliver(ack(s.port, r.seq-1, 0))
	}
	var out [][]byte
	errno := syscall.Errno(0)
	if err != nil {
		errno = syscall.EINVAL
	}
	if !forController && len(k.refusals) > 0 && errno == 0 {
		errno, k.refusals = k.refusals[0], k.refusals[1:]
	}
	if errno == 0 {
		out, errno = k.answer(r)
	}
	if k.lost > 0 {
		k.lost--
		return
	}
	k.reply(r, out, errno)
}

// reply sends the objects and the message that ends the answer.
func (k *Kernel) reply(r request, out [][]byte, errno syscall.Errno) {
	switch {
	case *r.reason != "":
		r.sock.deliver(explained(ack(r.sock.port, r.seq, errno), *r.reason))
	case errno != 0:
		r.sock.deliver(ack(r.sock.port, r.seq, errno))
	case r.dump:
		flags := uint16(2)
		if k.interrupts > 0 {
			k.interrupts--
			flags |= 0x10
		}
		out = append(out, done(r.sock.port, r.seq))
		for _, m := range out {
			binary.NativeEndian.PutUint16(m[6:], flags)
		}
		if !r.sock.list(out) {
			r.sock.deliver(ack(r.sock.port, r.seq, syscall.EBUSY))
		}
	default:
		for _, m := range out {
			r.sock.deliver(m)
		}
		if r.flags&4 != 0 {
			r.sock.deliver(ack(r.sock.port, r.seq, 0))
		}
	}
}

func ack(pid, seq uint32, errno syscall.Errno) []byte {
	m := header(2, 0x100, seq, pid) // NLMSG_ERROR, NLM_F_CAPPED
	m.B = binary.NativeEndian.AppendUint32(m.B, uint32(-int32(errno)))
	m.B = append(m.B, make([]byte, 16)...) // in place of the request's header
	return finish(m)
}

// explained extends an acknowledgement with a text.
func explained(ack []byte, text string) []byte {
	m := &nla.Encoder{B: ack}
	binary.NativeEndian.PutUint16(m.B[6:], 0x300) // NLM_F_CAPPED, NLM_F_ACK_TLVS
	m.String(1, text)                             // NLMSGERR_ATTR_MSG
	return finish(m)
}

func done(pid, seq uint32) []byte {
	m := header(3, 0, seq, pid) // NLMSG_DONE
	m.B = binary.NativeEndian.AppendUint32(m.B, 0)
	return finish(m)
}

func (k *Kernel) answer(r request) ([][]byte, syscall.Errno) {
	if r.sock.route {
		return k.link(r)
	}
	switch r.typ {
	case controller:
		return k.controller(r)
	case famDatapath:
		return k.datapath(r)
	case famVport:
		return k.vport(r)
	case famFlow:
		return k.flow(r)
	case famPacket:
		return k.execute(r)
	case famMeter:
		return k.meter(r)
	case famLimit:
		return k.zoneLimits(r)
	}
	return nil, syscall.EOPNOTSUPP
}

// controller answers requests for a family by its name, and lists all families.
func (k *Kernel) controller(r request) (out [][]byte, errno syscall.Errno) {
	name := text(r.attrs[2])
	for _, f := range fakefamily.List() {
		if !k.absent && (r.dump || f.Name == name) {
			out = append(out, appendFamily(begin(controller, r.seq, r.sock.port, 1, 0), f))
		}
	}
	if out == nil && !r.dump {
		return nil, syscall.ENOENT
	}
	return out, 0
}

// appendFamily completes a message from begin. It removes the datapath index, which the controller's
// messages lack.
func appendFamily(m *nla.Encoder, f genetlink.Family) []byte {
	m.B = m.B[:20]
	m.U16(1, f.ID)
	m.String(2, f.Name)
	m.U32(3, uint32(f.Version))
	groups := m.Begin(7)
	for i, g := range f.Groups {
		group := m.Begin(uint16(i + 1))
		m.String(1, g.Name)
		m.U32(2, g.ID)
		m.End(group)
	}
	m.End(groups)
	return finish(m)
}

// object encodes an object as an answer. It also notifies the sockets in the multicast group if the request changes the object.
func (k *Kernel) object(r request, build func(m *nla.Encoder), dp int32) []byte {
	m := begin(r.typ, r.seq, r.sock.port, r.cmd, dp)
	build(m)
	if k.unknown {
		m.U32(99, 1)
	}
	b := finish(m)
	if r.cmd != cmdGet {
		for _, s := range k.sockets {
			if s.joined(uint32(r.typ) + fakefamily.GroupOffset) {
				s.deliver(append([]byte(nil), b...))
			}
		}
	}
	return b
}

// echoed returns the answer with an object, if the request wants one.
func (r request) echoed(b []byte) ([][]byte, syscall.Errno) {
	if r.cmd == cmdGet || r.flags&8 != 0 {
		return [][]byte{b}, 0
	}
	return nil, 0
}

// parseAttrs returns the payloads of attributes by their types.
func parseAttrs(b []byte) (map[uint16][]byte, error) {
	attrs := make(map[uint16][]byte)
	it := nla.Iterate(b)
	for it.Next() {
		attrs[it.Type()] = it.Data()
	}
	return attrs, it.Err()
}

// nested is like parseAttrs, but leaves out everything from the first malformed attribute.
func nested(b []byte) map[uint16][]byte {
	attrs, _ := parseAttrs(b)
	return attrs
}

func text(b []byte) string {
	s, _, _ := strings.Cut(string(b), "\x00")
	return s
}

func number(b []byte) uint32 {
	if len(b) != 4 {
		return 0
	}
	return binary.NativeEndian.Uint32(b)
}
