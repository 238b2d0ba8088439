package overlay

import "github.com/overweave/overweave/mesh/peer"

// batch collects frames by next hop, so that each link is called once for many frames. It is reused, and keeps its memory;
// frames are borrowed until reset.
type batch struct {
	local []Frame
	hops  []outgoing
	n     int // how many of hops are in use
}

type outgoing struct {
	hop     peer.Name
	session *member // if not nil, it carries the frames instead of the hop's bundle
	frames  []Frame
}

// add adds a frame for hop. There are few hops in a batch, so a linear search is faster than a map.
func (b *batch) add(hop peer.Name, f Frame) { b.addTo(hop, nil, f) }

// addTo is like add, but the frame takes the link of a session unless session is nil.
func (b *batch) addTo(hop peer.Name, session *member, f Frame) {
	for i := range b.n {
		if b.hops[i].hop == hop && b.hops[i].session == session {
			b.hops[i].frames = append(b.hops[i].frames, f)
			return
		}
	}
	if b.n == len(b.hops) {
		b.hops = append(b.hops, outgoing{})
	}
	out := &b.hops[b.n]
	out.hop, out.session, out.frames = hop, session, append(out.frames[:0], f)
	b.n++
}

// reset empties the batch, and drops the references to its frames.
func (b *batch) reset() {
	clear(b.local)
	b.local = b.local[:0]
	for i := range b.n {
		clear(b.hops[i].frames)
		b.hops[i].session = nil
	}
	b.n = 0
}
