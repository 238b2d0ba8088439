package v1

import (
	"sync"

	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/link"
)

// Overlay makes links, and finds the link that a datagram belongs to.
type Overlay struct {
	local   *link.Local
	links   cowmap.Map[peer.Name, *Link] // confirmed links by remote
	senders sync.Pool                    // of *sender
}

// New makes an Overlay without links.
func New(l *link.Local) *Overlay {
	o := &Overlay{local: l}
	o.senders.New = func() any { return newSender() }
	return o
}

// Prepare makes a link. It is inactive until it is confirmed.
func (o *Overlay) Prepare(p overlay.Params) (overlay.Link, error) {
	if err := o.local.Check(p); err != nil {
		return nil, err
	}
	// The role is left out, although it is part of the nonce: if the roles were swapped, this end would
	// repeat the key stream of the previous link's remote end.
	if err := o.local.ClaimKey(p.Key, Name); err != nil {
		return nil, err
	}
	return newLink(o.local, p, &o.links, &o.senders), nil
}

// NumLinks returns the number of confirmed links.
func (o *Overlay) NumLinks() int { return len(o.links.All()) }

// NewReceiver makes a Receiver for one queue of the socket.
func (o *Overlay) NewReceiver(backlog *link.Backlog) *Receiver {
	r := newReceiver(&o.links)
	r.inbound.Backlog = backlog
	return r
}
