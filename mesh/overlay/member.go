package overlay

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// member is the link of one overlay in a Bundle. Its flags are guarded by the bundle's mu.
type member struct {
	name      string
	index     int
	link      Link          // nil if it could not be prepared
	segmented SegmentedLink // nil if it does not support GSO frames
	datapath  DatapathLink  // nil if it is not one
	probed    ProbedLink    // nil if it is not one, or the peer does not support fast failover

	lastResort bool // it is a FallbackLink, which choose ignores

	established bool
	onHold      bool
	unproven    bool // a better link has failed, and this link has not answered a probe since
	failed      bool
	reason      error // of the last OnHold or Failed
}

// eligible reports whether nothing speaks against the link. It may not be established yet.
func (m *member) eligible() bool { return !m.failed && !m.onHold && !m.unproven && !m.lastResort }

// works reports whether the link is known to carry frames.
func (m *member) works() bool { return m.established && m.eligible() }

// mayRecover reports whether the link has worked before and keeps probing its path.
func (m *member) mayRecover() bool { return m.probed != nil && m.established && !m.failed }

func (m *member) carries(src, dst peer.Name) bool {
	return m.datapath == nil || m.datapath.Carries(src, dst)
}

// kernelFloods reports whether the kernel sends flooded local frames over the link by itself.
func (m *member) kernelFloods() bool {
	if l, ok := m.datapath.(interface{ UnicastOnly() bool }); ok {
		return !l.UnicastOnly()
	}
	return m.datapath != nil
}

func (m *member) send(frames []Frame) {
	if !anySuper(frames) || m.segmented != nil && m.segmented.TakesSegments() {
		m.link.Send(frames)
		return
	}
	c := cutters.Get().(*cutter)
	c.cut(frames, m.link.Send)
	cutters.Put(c)
}

// choose returns the member to send over, or nil if the connection is useless. members are in order of
// preference, and current is the member in use, if any.
//
// down is true if no link works, but one may recover. Frames then stay on their current link: moving
// them to another dead link gains nothing, and a kernel tunnel may well be working while the daemon at
// its other end answers no probes.
func choose(members []*member, current *member) (best *member, down bool) {
	first := func(ok func(*member) bool) *member {
		if i := slices.IndexFunc(members, ok); i >= 0 {
			return members[i]
		}
		return nil
	}
	if m := first((*member).works); m != nil {
		return m, false
	}
	if current != nil && current.mayRecover() {
		return current, true
	}
	if m := first((*member).mayRecover); m != nil {
		return m, true
	}
	return first((*member).eligible), false
}
