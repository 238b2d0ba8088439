package vswitch

import (
	"sync/atomic"

	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// retainedTunnels implements [retained.Tables].
type retainedTunnels struct {
	forwarder *Forwarder
	source    atomic.Pointer[retained.Source]
	sw        atomic.Pointer[Switch] // nil if the Forwarder has no switch
}

func (r *retainedTunnels) Attach(s retained.Source) { r.source.Store(&s) }

func (r *retainedTunnels) Entry(name peer.Name) (retained.Entry, bool) {
	source := r.source.Load()
	if source == nil {
		return retained.Entry{}, false
	}
	return (*source).Entry(name)
}

func (r *retainedTunnels) Release(name peer.Name) { r.forwarder.forgetIfGone(name) }

func (r *retainedTunnels) Changed() { r.forwarder.echoWatchers.notify(Change{}) }

func (r *retainedTunnels) Receive(f *overlay.Frame) {
	if sw := r.sw.Load(); sw != nil {
		sw.forward(f.Src, []overlay.Frame{*f}, false)
	}
}

func (r *retainedTunnels) Route(name peer.Name) retained.Route {
	return r.forwarder.tables.Load().Route(name)
}

func (r *retainedTunnels) Choose(name peer.Name, e retained.Entry) retained.Use {
	return r.forwarder.tables.Load().ChooseRetained(name, e)
}

// hasRetained reports whether the kernel retains a tunnel for a peer's frames.
func (f *Forwarder) hasRetained(name peer.Name) bool {
	_, ok := f.retained.Entry(name)
	return ok
}

// forgetIfGone forgets a peer that is not a member, unless some path still leads to it.
func (f *Forwarder) forgetIfGone(name peer.Name) {
	_, member := f.Routes().ShortID(name)
	if !member && f.tables.Load().Table(name).Best == nil {
		f.ForgetPeer(name)
	}
}
