package driver

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// admit learns the source address of a frame that missed the flow table. It returns false if the
// frame must be neither forwarded nor given a flow.
func (s *state) admit(k translate.FlowKey, frame []byte, now time.Time) bool {
	f := s.translator.Forwarder
	if k.Kind == translate.KindSource {
		// While the switch decides whether a MAC address has moved here, a drop flow would lose its frames.
		return s.learn(k, now) || !s.translator.FDB.Admits(k.MAC, k.Port) || !f.Defer(now, overlay.Frame{Data: frame})
	}
	if src, known := f.Routes().Named(k.VNI.Src()); known && f.Admit(now, k.MAC, src) != vswitch.DropNone {
		s.count.sourcesRefused.Add(1)
		return false
	}
	s.learn(k, now)
	return true
}

// hidesSource reports whether a flow would accept the frames of a remote address that the Forwarder does not know.
// That happens if the flow was installed before its peer was back. The frames would then cause no upcall, so the
// responses to them would be flooded until the next sweep.
func (s *state) hidesSource(k translate.FlowKey, r translate.Result) bool {
	if k.Kind != translate.KindTunnelSource || k.Reflects() || len(r.Actions) == 0 {
		return false
	}

	_, known := s.translator.Forwarder.Station(k.MAC)
	return !known
}

// learn records the location of the source MAC address that a flow matches: its peer in the
// Forwarder and, for a local address, its port in the FDB. It returns false if the source is not
// trusted, in which case the flow translates to a drop.
func (s *state) learn(k translate.FlowKey, now time.Time) bool {
	t := s.translator
	switch k.Kind {
	case translate.KindSource:
		if !t.FDB.Admits(k.MAC, k.Port) {
			s.count.sourcesRefused.Add(1)
			return false
		}
		if !t.Forwarder.LearnLocal(now, k.MAC) {
			return false
		}
		if t.FDB.Learn(k.MAC, k.Port, now) {
			s.Changed(vswitch.Change{Station: k.MAC})
		}
	case translate.KindTunnelSource:
		src, known := t.Forwarder.Routes().Named(k.VNI.Src())
		if l := t.TunnelFrom(k); !known || src == t.Forwarder.Self() || l == nil || t.IsStray(l, src) {
			return false
		}
		t.Forwarder.LearnRemote(now, k.MAC, src)
	}
	return true
}
