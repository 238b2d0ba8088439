package table

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A Link is an overlay.Link together with the optional interfaces that it implements. Tables compare
// links by this pointer, because the type of an overlay.Link need not be comparable.
//
// The methods that this file declares accept a nil Link.
type Link struct {
	overlay.Link
	Probed   overlay.ProbedLink   // nil if the link cannot be probed
	Datapath overlay.DatapathLink // nil if the link is in user space
}

// NewLink returns the Link for an overlay.Link.
func NewLink(link overlay.Link) *Link {
	l := &Link{Link: link}
	l.Probed, _ = link.(overlay.ProbedLink)
	l.Datapath, _ = link.(overlay.DatapathLink)
	return l
}

// InKernel reports whether the link belongs to a kernel datapath.
func (l *Link) InKernel() bool { return l != nil && l.Datapath != nil }

// KernelFloods reports whether the kernel sends flooded local frames over the link by itself.
func (l *Link) KernelFloods() bool { return l.InKernel() && !l.Datapath.UnicastOnly() }

func (l *Link) carries(src, dst peer.Name) bool { return !l.InKernel() || l.Datapath.Carries(src, dst) }

// Probe asks the link for proof that it works, if it can be probed.
func (l *Link) Probe() {
	if l != nil && l.Probed != nil {
		l.Probed.Probe()
	}
}

// Quality returns what the probes of the link have measured, or the zero value.
func (l *Link) Quality() overlay.Quality {
	if l == nil || l.Probed == nil {
		return overlay.Quality{}
	}
	return l.Probed.Quality()
}

// Survey makes the link probe quickly until the given time, if it can.
func (l *Link) Survey(until time.Time) {
	if l != nil && l.Probed != nil {
		l.Probed.Survey(until)
	}
}
