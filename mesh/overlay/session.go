package overlay

import (
	"cmp"
	"context"
	"net"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// SessionOverlay is an Overlay that supports sessions. A session is a link between two peers whose frames
// need a relay. It encrypts the frames from end to end, and looks for a direct path through NAT.
type SessionOverlay interface {
	Overlay
	// PrepareSession is like Prepare, but creates the local end of a session.
	PrepareSession(p SessionParams) (SessionLink, error)
}

// SessionParams describes a session to an overlay. A session has no TCP connection, so Local and
// RemoteAddr are zero, and control messages travel through the mesh.
type SessionParams struct {
	Params
	// AllowDirect is true if both peers allow the link to look for a direct path.
	AllowDirect bool
	// Relay sends envelopes through other peers to [SessionLink.Unwrap] at the other end. An envelope is
	// a frame with opaque content. Relay overwrites its first HeaderLen bytes and its other fields, and
	// does not retain it. Envelopes may be lost, duplicated and reordered.
	Relay func(envelopes []Frame)
}

// SessionLink is one end of a session. It reports Healthy whenever it moves to another path. The Remote
// address in its status is valid only while that path is direct; otherwise Reason says why it is not.
type SessionLink interface {
	Link
	// Unwrap handles envelopes from the other end. They are untrusted, and must not be retained. Unwrap
	// may be called concurrently, and after Close.
	Unwrap(envelopes []Frame)
}

// SessionConfig provides the streams that carry the handshakes and control messages of sessions. The
// streams must authenticate the remote peer, and fail when it leaves the mesh. All functions are required.
type SessionConfig struct {
	// Dial opens a stream to a peer. If the peer does not support sessions, the error wraps
	// [errors.ErrUnsupported].
	Dial func(ctx context.Context, to peer.Name) (net.Conn, error)
	// Accept waits for a stream from another peer. It must fail once the context of
	// [Switch.RunSessions] is done.
	Accept func() (c net.Conn, from peer.Name, err error)
	// Responsive reports whether a peer is known to accept or refuse a stream promptly. Only frames to
	// such a peer wait for the handshake. It must not block.
	Responsive func(peer.Name) bool
	// Encrypted reports whether the mesh has a password. It must not block.
	Encrypted func() bool
	// AllowDirect lets sessions look for direct paths.
	AllowDirect bool
}

// SessionStatus describes how frames reach a peer to which no connection provides a working link.
type SessionStatus struct {
	Peer peer.Name `json:"peer"`
	// Direct is true if frames take a direct path, whose address is Link.Remote.
	Direct bool `json:"direct"`
	// Via is the first relay. It is zero if the path is direct, or if there is no route.
	Via peer.Name `json:"via,omitzero"`
	// EndToEnd is true if frames are encrypted, and no other peer can decrypt them.
	EndToEnd bool `json:"end_to_end"`
	// Reason explains why the path is not direct.
	Reason string `json:"reason,omitempty"`
	// Link is the state of the session's link. It is zero until the handshake is complete.
	Link LinkStatus `json:"link,omitzero"`
}

// RunSessions opens a session to each peer to which this peer sends unicast frames through a relay, and
// accepts the sessions of other peers. A session ends after two minutes without frames. RunSessions
// returns when ctx is done and all sessions have ended. A mesh.Router calls it for its switch; it must not
// be called twice.
//
// If no overlay is a [SessionOverlay], RunSessions refuses all sessions.
func (s *Switch) RunSessions(ctx context.Context, c SessionConfig) {
	t := &sessionTable{sw: s, cfg: c, ctx: ctx}
	for _, name := range s.names {
		if _, ok := s.overlays[name].(SessionOverlay); ok {
			t.overlays = append(t.overlays, name)
		}
	}
	if len(t.overlays) > 0 {
		s.sessions.Store(t)
	}
	defer s.forwarder.Watch(t.routesChanged)()
	for {
		conn, from, err := c.Accept()
		if err != nil {
			break
		}
		t.accept(conn, from)
	}
	<-ctx.Done()
	s.sessions.Store(nil)
	t.wait()
}

// Sessions returns the state of the sessions, sorted by peer. It omits peers whose frames have returned to
// the link of a connection.
func (s *Switch) Sessions() (list []SessionStatus) {
	t := s.sessions.Load()
	if t == nil {
		return nil
	}
	paths := s.forwarder.view.Load().paths
	for name, ses := range t.All() {
		if !paths.isAdjacent(name) {
			list = append(list, ses.status(paths))
		}
	}
	slices.SortFunc(list, func(a, b SessionStatus) int { return cmp.Compare(a.Peer, b.Peer) })
	return list
}

// envelopeHeader is the Ethernet header of all envelopes. To a relay they are ordinary unicast frames, so
// it may run any version. The EtherType is IEEE 802's first local experimental type.
const envelopeHeader = "\x02OWSE\x01" + "\x02OWSE\x02" + "\x88\xb5"

// isEnvelopeFor reports whether a frame is an envelope that has reached its destination.
func isEnvelopeFor(self peer.Name, f *Frame) bool {
	return len(f.Data) >= HeaderLen && string(f.Data[:HeaderLen]) == envelopeHeader && f.Dst == self
}

// receive handles frames that were received over the link of a connection.
func (s *Switch) receive(frames []Frame) {
	for len(frames) > 0 {
		n, wrapped := 1, isEnvelopeFor(s.self, &frames[0])
		for n < len(frames) && isEnvelopeFor(s.self, &frames[n]) == wrapped && (!wrapped || frames[n].Src == frames[0].Src) {
			n++
		}
		if !wrapped {
			s.forward(frames[:n])
		} else if t := s.sessions.Load(); t == nil || !t.unwrap(frames[:n]) {
			s.drops[DropNoLink].Add(uint64(n))
		}
		frames = frames[n:]
	}
}

// divert passes a unicast frame from this host to the session with its destination, which it opens if
// necessary. It returns false if the frame has to take the link to its next hop instead.
func (s *Switch) divert(b *batch, hop peer.Name, f *Frame) bool {
	t := s.sessions.Load()
	if t == nil {
		return false
	}
	ses := t.Get(f.Dst)
	if hop == f.Dst {
		if ses == nil {
			return false
		}
		m := s.forwarder.view.Load().paths.directSession(hop)
		if m != nil {
			ses.touch()
			b.addTo(hop, m, *f)
		}
		return m != nil
	}
	if ses == nil {
		if s.forwarder.entersKernel(hop, f.Dst) {
			return false
		}
		if ses = t.open(f.Dst, nil); ses == nil {
			return false
		}
	}
	ses.touch()
	if ses.holding.Load() && ses.hold(f) {
		return true
	}
	m := ses.carrier.Load()
	if m != nil {
		b.addTo(f.Dst, m, *f)
	}
	return m != nil
}

// entersKernel reports whether the kernel forwards this host's frames for dst to the neighbour hop.
func (f *Forwarder) entersKernel(hop, dst peer.Name) bool {
	b := f.links.Get(hop)
	if b == nil {
		return false
	}
	m := b.pick(f.self, dst)
	return m != nil && m.datapath != nil
}

// sendEnvelopes sends envelopes along the route to dst. They never take the direct path of another
// session, which could return to a relay and wrap them again.
func (s *Switch) sendEnvelopes(dst peer.Name, envelopes []Frame) {
	for i := range envelopes {
		copy(envelopes[i].Data, envelopeHeader)
		envelopes[i] = Frame{Data: envelopes[i].Data, Src: s.self, Dst: dst}
	}
	if hop, ok := s.forwarder.view.Load().paths.neighbourHop(s.self, dst); ok {
		if b := s.forwarder.links.Get(hop); b != nil {
			b.send(envelopes, false)
		}
	}
}
