package v1

import (
	"errors"
	"net/netip"
	"time"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

// maxDelivery is the number of bytes after which the collected frames are delivered.
const maxDelivery = 4 << 16

// Receiver handles the datagrams of one queue of the socket. Frames of one link that arrive together are delivered together. It
// is not safe for concurrent use.
type Receiver struct {
	links     *cowmap.Map[peer.Name, *Link]
	link      *Link        // receives the collected frames; Calls.Begin has been called on it
	inbound   link.Inbound // frames in the datagrams, or in arena
	arena     []byte       // decrypted records
	coalescer *packet.Coalescer
}

func newReceiver(links *cowmap.Map[peer.Name, *Link]) *Receiver {
	return &Receiver{links: links, arena: make([]byte, 0, link.InboundArena), coalescer: packet.NewCoalescer(link.MaxInbound)}
}

// Datagram handles a datagram (section 6), whose memory must not change until Flush. It returns false if the datagram belongs to
// no link.
func (r *Receiver) Datagram(from netip.AddrPort, b []byte) bool {
	if len(b) < peer.NameSize || !r.selectLink(link.ReadName(b)) {
		return false
	}
	body, ok := r.open(b[peer.NameSize:])
	if !ok {
		return true
	}
	all := records{rest: body}
	for f, ok := all.next(); ok; f, ok = all.next() {
		r.frame(from, f)
	}
	if all.truncated {
		r.link.Drops.Add(link.DropTruncated, 1)
	}
	return true
}

// selectLink makes the link to remote the current link. It returns false if there is no such link.
func (r *Receiver) selectLink(remote peer.Name) bool {
	if r.link != nil && r.link.Params.Remote == remote {
		return true
	}
	r.Flush()
	l := r.links.Get(remote)
	if l == nil || !l.Calls.Begin() {
		return false
	}
	r.link = l
	return true
}

// open returns the records of a datagram, decrypted if the connection has a key.
func (r *Receiver) open(body []byte) ([]byte, bool) {
	opener := r.link.opener
	if opener == nil {
		return body, true
	}
	if cap(r.arena)-len(r.arena) < len(body) {
		r.deliver()
		r.arena = r.arena[:0]
	}
	start := len(r.arena)
	out, _, err := opener.Open(r.arena, body)
	switch {
	case errors.Is(err, crypto.ErrReplay):
		r.link.Drops.Add(link.DropReplayed, 1)
		return nil, false
	case err != nil:
		r.link.Drops.Add(link.DropNotAuthentic, 1)
		return nil, false
	}
	r.arena = out
	return out[start:], true
}

// frame handles one record.
func (r *Receiver) frame(from netip.AddrPort, f overlay.Frame) {
	l := r.link
	switch {
	case !r.inbound.Valid(&l.Base, &f):
	case !isSpecial(f.Data):
		if len(r.inbound.Frames) == link.MaxInbound || r.inbound.Bytes >= maxDelivery {
			r.deliver()
		}
		r.inbound.Add(&l.Base, f)
	case f.Src == l.Params.Remote && f.Dst == l.Params.Self:
		l.input(func(m *machine, now time.Time) { m.special(now, from, f.Data) })
	default:
		l.Drops.Add(link.DropMisdirected, 1)
	}
}

// deliver passes the collected frames to the mesh. It coalesces TCP segments only if all frames are
// for this host, because relayed frames would have to be segmented again.
func (r *Receiver) deliver() {
	if len(r.inbound.Frames) > 1 && !r.inbound.Relay {
		r.inbound.Frames = r.coalescer.Coalesce(r.inbound.Frames)
	}
	r.inbound.Deliver(&r.link.Base)
}

// Flush delivers the collected frames. It has to be called after each batch of datagrams.
func (r *Receiver) Flush() {
	if r.link == nil {
		return
	}
	r.deliver()
	r.arena = r.arena[:0]
	r.link.Calls.End()
	r.link = nil
}
