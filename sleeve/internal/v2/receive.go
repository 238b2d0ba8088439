package v2

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// Receiver handles the datagrams of one queue of the socket. Frames of one link that arrive together are delivered together, and
// consecutive segments of a GSO frame are joined. It is not safe for concurrent use.
//
// Segments are joined without copying. In each datagram the payload comes first, and only the
// payload is kept in the arena. The next datagram is therefore decrypted directly after the
// previous payload.
type Receiver struct {
	// Arrival is the local address at which the next datagram has arrived, or zero if it is unknown.
	Arrival netip.Addr

	links   *cowmap.Map[uint32, *Link]
	link    *Link        // receives the collected frames; Calls.Begin has been called on it
	inbound link.Inbound // frames in arena
	arena   arena
	nonce   [nonceLen]byte
	class   uint8 // traffic class of the current datagram's outer header
	gso     gsoFrame

	// These fields are set for the relay and the spare sockets of a session.
	only   *Link
	socket uint32 // as in endpoints
}

// gsoFrame is a GSO frame that is being joined, at the end of the arena.
type gsoFrame struct {
	active bool
	start  int     // offset in the arena
	first  int     // index of the first segment
	last   segment // the last segment so far; its payload has the full size
	class  uint8
}

func newReceiver(links *cowmap.Map[uint32, *Link]) *Receiver {
	return &Receiver{links: links, arena: arenaIn(make([]byte, link.InboundArena))}
}

// Datagram handles a datagram, whose outer header has the given traffic class. It returns false if the datagram belongs to no
// link.
func (r *Receiver) Datagram(from netip.AddrPort, class uint8, b []byte) bool {
	if len(b) < headerLen || b[0] != marker || !r.selectLink(binary.BigEndian.Uint32(b[4:])) {
		return false
	}
	r.class = class
	content, ok := r.open(b)
	if !ok {
		return true
	}
	switch content[len(content)-1] {
	case kindFrames:
		r.frames(content)
	case kindSegment:
		r.segment(content)
	case kindPing:
		r.ping(from, content, len(b))
	case kindPong:
		r.pong(content)
	default:
		r.link.Drops.Add(link.DropUnknownKind, 1)
	}
	return true
}

// selectLink makes the link with the given ID the current link. It returns false if there is no
// such link.
func (r *Receiver) selectLink(id uint32) bool {
	if r.link != nil && r.link.hello.link == id {
		return true
	}
	r.Flush()
	l := r.links.Get(id)
	if l == nil || r.only != nil && l != r.only || !l.Calls.Begin() {
		return false
	}
	r.link = l
	return true
}

// open decrypts a datagram and returns its content, which is never empty. The next datagram
// overwrites the content unless the caller keeps it in the arena.
func (r *Receiver) open(b []byte) ([]byte, bool) {
	epochs := r.link.epochs.receive.Load()
	if epochs == nil {
		r.link.Drops.Add(link.DropBeforeHello, 1)
		return nil, false
	}
	epoch := epochs.find(b[1])
	if epoch == nil {
		r.link.Drops.Add(link.DropNotAuthentic, 1)
		return nil, false
	}
	if r.arena.room() < len(b) {
		r.deliver()
	}
	number := binary.BigEndian.Uint64(b[8:])
	binary.BigEndian.PutUint64(r.nonce[nonceLen-8:], number)
	content, err := r.arena.open(epoch.aead, r.nonce[:], b[headerLen:], b[:headerLen])
	switch {
	case err != nil || len(content) == 0:
		r.link.Drops.Add(link.DropNotAuthentic, 1)
		return nil, false
	case !epoch.accept(number):
		r.link.Drops.Add(link.DropReplayed, 1)
		return nil, false
	case epoch == epochs[nextEpoch], epoch == epochs[offeredEpoch]:
		r.link.advance(epoch)
	}
	return content, true
}

// frames handles a datagram of frames.
func (r *Receiver) frames(content []byte) {
	r.endGSOFrame()
	all := frames{rest: content[:len(content)-1], src: r.link.Params.Remote, dst: r.link.Params.Self}
	for f, ok := all.next(); ok; f, ok = all.next() {
		if len(r.inbound.Frames) >= link.MaxInbound {
			r.inbound.Deliver(&r.link.Base) // keep the arena, which holds the rest of the content
		}
		r.frame(f)
	}
	if all.truncated {
		r.link.Drops.Add(link.DropTruncated, 1)
	}
	r.arena.keep(len(content))
}

func (r *Receiver) frame(f overlay.Frame) {
	switch {
	case !r.inbound.Valid(&r.link.Base, &f):
	case !packet.Decapsulate(f.Data, r.class):
		r.link.Drops.Add(link.DropCongested, 1)
	default:
		r.inbound.Add(&r.link.Base, f)
	}
}

// segment handles a segment of a GSO frame. The segment either continues the current GSO frame or
// starts a new frame.
func (r *Receiver) segment(content []byte) {
	s, rest, ok := parseSegment(content, r.link.Params.Remote, r.link.Params.Self)
	if !ok {
		r.link.Drops.Add(link.DropTruncated, 1)
		return
	}
	payload := len(rest) - s.header
	if g := &r.gso; g.active && s.follows(&g.last) && r.class == g.class && r.arena.size()-g.start+payload <= ippacket.MaxIP {
		r.arena.keep(payload)
		g.last = s
	} else {
		r.endGSOFrame()
		r.beginGSOFrame(s, rest)
	}
	if s.last || payload < int(s.segments.Size) {
		r.endGSOFrame()
	}
}

// beginGSOFrame starts a GSO frame with a segment. rest holds the payload followed by the header,
// so the two are swapped in place.
func (r *Receiver) beginGSOFrame(s segment, rest []byte) {
	var header [maxGSOHeader]byte
	n := copy(header[:], rest[len(rest)-s.header:])
	copy(rest[n:], rest[:len(rest)-n])
	copy(rest, header[:n])
	r.gso = gsoFrame{active: true, start: r.arena.size(), first: s.index, last: s, class: r.class}
	r.arena.keep(len(rest))
}

// endGSOFrame completes the current GSO frame, if any.
func (r *Receiver) endGSOFrame() {
	g := &r.gso
	if !g.active {
		return
	}
	g.active = false
	s := &g.last
	data := r.arena.from(g.start)
	if !packet.Decapsulate(data, g.class) {
		r.link.Drops.Add(link.DropCongested, 1)
		return
	}
	segments, err := overlay.Restore(data, s.segments, overlay.Part{First: g.first, Last: s.last})
	if err != nil {
		r.link.Drops.Add(link.DropMalformed, 1)
		return
	}
	f := overlay.Frame{Data: data, Src: s.src, Dst: s.dst, Hops: s.hops, Segments: segments}
	if r.inbound.Valid(&r.link.Base, &f) {
		r.inbound.Add(&r.link.Base, f)
	}
}

func (r *Receiver) ping(from netip.AddrPort, content []byte, size int) {
	if len(content) < pingLen {
		r.link.Drops.Add(link.DropShort, 1)
		return
	}
	seq, path := binary.BigEndian.Uint64(content), endpoints{remote: from, socket: r.socket}

	// The source of the answer selects its uplink. Behind NAT, the peer cannot name that address. A link-local
	// address would be useless without its zone.
	switch {
	case r.link.session != nil:
	case r.Arrival.IsGlobalUnicast():
		path.local = r.Arrival
	case r.link.Source.IsValid(): // otherwise the socket is bound to one address
		path.local = pingDestination(content)
	}

	r.link.input(func(m *machine, now time.Time) { m.receivePing(now, path, seq, size) })
}

func (r *Receiver) pong(content []byte) {
	if len(content) < pongLen {
		r.link.Drops.Add(link.DropShort, 1)
		return
	}
	seq, size := binary.BigEndian.Uint64(content), int(binary.BigEndian.Uint16(content[8:]))
	alternative := r.link.Params.HasAlternative != nil && r.link.Params.HasAlternative()
	r.link.input(func(m *machine, now time.Time) {
		o := r.link.overlay
		m.alternative, m.tracerSeen = alternative, o.created.Add(time.Duration(o.tracerSeen.Load()))
		m.receivePong(now, seq, size)
	})
}

// deliver passes all collected frames to the mesh, and resets the arena.
func (r *Receiver) deliver() {
	r.endGSOFrame()
	r.inbound.DeliverArena(&r.link.Base)
	r.arena.reset()
	if r.inbound.Backlog != nil {
		r.arena = arenaIn(r.inbound.Backlog.Arena())
	}
}

// Flush delivers the collected frames. It has to be called after each batch of datagrams.
func (r *Receiver) Flush() {
	if r.link == nil {
		return
	}
	r.deliver()
	r.link.Calls.End()
	r.link = nil
}
