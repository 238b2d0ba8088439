// Package v2 implements sleeve2, the UDP overlay between Overweave peers, described in
// docs/protocol/sleeve2.md. Section numbers in this package's comments refer to that page.
//
// sleeve2 preserves GSO frames. The segments of a TCP stream cross the overlay without individual
// checksums, and the receiver merges them into one frame again. For an encrypted stream, the CPU
// time goes to AES-GCM and to the kernel's sockets, devices and TCP.
package v2

import (
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

var (
	_ overlay.PortedOverlay  = (*Overlay)(nil)
	_ overlay.LoopingOverlay = (*Overlay)(nil)
)

// Overlay makes links, and finds the link that a datagram belongs to. It implements [overlay.PortedOverlay].
type Overlay struct {
	local     *link.Local
	links     cowmap.Map[uint32, *Link] // by the id that datagrams carry
	remoteIDs cowmap.Map[uint32, int]   // how many links send with each id
	senders   sync.Pool                 // of *sender

	created    time.Time
	tracing    atomic.Bool  // a tracer has been sent
	tracerSeen atomic.Int64 // when a possible tracer last crossed the switch, as the time since created

	// These fields are used by sessions.
	host       host
	envelopes  sync.Pool // of *envelopes
	unwrappers sync.Pool // of *unwrapper
}

// New makes an Overlay without links.
func New(l *link.Local) *Overlay {
	o := &Overlay{local: l, created: time.Now()}
	o.senders.New = func() any { return newSender() }
	o.host.init()
	o.envelopes.New = newEnvelopes
	o.unwrappers.New = func() any { return &unwrapper{Receiver: newReceiver(&o.links)} }
	return o
}

// Name implements [overlay.Overlay].
func (o *Overlay) Name() string { return Name }

// MeshPort implements [overlay.PortedOverlay]: peers send datagrams to the port number that they have dialled.
func (o *Overlay) MeshPort() uint16 { return o.local.Conn.LocalAddr().Port() }

// Paced implements [overlay.Pacing].
func (o *Overlay) Paced() bool { return o.local.Pacer != nil }

// UplinkQueue returns the counters of the queue that both protocols share if the uplink has a rate.
func (o *Overlay) UplinkQueue() overlay.QueueStatus { return o.local.Pacer.Status() }

// Prepare implements [overlay.Overlay]. The link is inactive until it is confirmed.
func (o *Overlay) Prepare(p overlay.Params) (overlay.Link, error) {
	if !p.Outbound {
		p.RemoteAddr = netip.AddrPort{} // its port is the ephemeral port of a TCP connection
	}
	return o.PrepareTo(p)
}

// PrepareTo is like Prepare, but p.RemoteAddr is the peer's UDP address, if it is known. The link sends
// datagrams there even if it is not outbound.
func (o *Overlay) PrepareTo(p overlay.Params) (overlay.Link, error) {
	if err := o.local.Check(p); err != nil {
		return nil, err
	}
	if err := o.claimKey(p); err != nil {
		return nil, err
	}
	l := newLink(o, p)
	l.register()
	return l, nil
}

// claimKey refuses to repeat a key stream. The keys of a link depend on the connection's key and UID.
func (o *Overlay) claimKey(p overlay.Params) error {
	return o.local.ClaimKey(p.Key, fmt.Sprint(Name, " ", p.ConnUID))
}

// Serves reports whether the connection with the given UID has a link.
func (o *Overlay) Serves(connUID uint64) bool {
	for _, l := range o.links.All() {
		if l.Params.ConnUID == connUID {
			return true
		}
	}
	return false
}

// NewReceiver makes a Receiver for one queue of the socket.
func (o *Overlay) NewReceiver(backlog *link.Backlog) *Receiver {
	return &Receiver{links: &o.links, inbound: link.Inbound{Backlog: backlog}, arena: arenaIn(backlog.Arena())}
}
