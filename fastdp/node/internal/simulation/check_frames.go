package simulation

import "time"

// A symptom is a way in which a promise is broken. Symptoms are bits, so that a set has the same type.
type symptom uint

const (
	lost symptom = 1 << iota
	late
	duplicated
	replaced // a gateway
)

// An incident is a symptom between two hosts. It is a violation unless an exception excuses it.
type incident struct {
	*simulation
	symptom symptom

	// from and to are the hosts of a frame's workloads, or the host that has replaced a gateway and that gateway.
	from, to *host
	// began and ended are when a frame was sent and when it was due, or both the time of the replacement.
	began, ended time.Time

	flow    *flow // nil for a gateway
	bypass  bool  // the gateway is listed as unreachable
	usurped bool  // the gateway's daemon had returned when it was replaced
}

// checkFrames judges the frames that are due, and reports the first violation in each flow.
func (s *simulation) checkFrames() {
	t := &s.traffic
	t.inspect(func() {
		type complaint struct {
			flow    *flow
			symptom symptom
		}
		unexcused := map[complaint][]*frame{}

		for ; t.judged < len(t.frames) && time.Since(t.frames[t.judged].sent) > s.transitLimit(); t.judged++ {
			f := t.frames[t.judged]
			if i := s.diagnose(f); i.symptom != 0 && !i.isExcused() {
				c := complaint{f.flow, i.symptom}
				unexcused[c] = append(unexcused[c], f)
			}
		}

		for c, frames := range unexcused {
			s.reportFrames(c.symptom, frames)
		}
	})
}

// diagnose returns an incident whose symptom is zero if the frame has arrived once and in time.
func (s *simulation) diagnose(f *frame) incident {
	if f.flow == nil {
		return incident{} // checkBroadcasts judges it
	}

	i := incident{simulation: s, from: f.from.host, to: f.to.host, began: f.sent, ended: s.dueTime(f), flow: f.flow}
	switch {
	case len(f.receivers) > 1:
		i.symptom = duplicated
	case f.lastRan.Before(i.ended):
		// One of the workloads has stopped while the frame was on its way.
	case !f.wasDelivered():
		i.symptom = lost
	case f.arrived.After(i.ended):
		i.symptom = late
	}
	return i
}

// dueTime returns when a frame must have arrived. A frame in user space waits for daemons that restart in order.
func (s *simulation) dueTime(f *frame) time.Time {
	due := f.sent.Add(s.transitLimit())
	if f.leftKernel() {
		due = due.Add(s.lateness(2)) // it may take the TCP connection
	}

	for _, d := range s.timeline.of(stopped) {
		waits := d.touches(f.from.host, f.to.host) && !f.wasInKernelAt(d.began)
		if resumed := d.ended.Add(s.resumeLimit()); waits && !d.began.After(due) && resumed.After(due) {
			due = resumed
		}
	}
	return due
}

func (s *simulation) reportFrames(symptom symptom, frames []*frame) {
	first, last := frames[0], frames[len(frames)-1]

	promise, fate := "no frame is lost", "lost"
	switch symptom {
	case late:
		promise, fate = "no frame is late", "late, the first by "+first.arrived.Sub(s.dueTime(first)).String()
	case duplicated:
		promise, fate = "no frame is duplicated", "duplicated"
	}

	s.history.violate(first.sent, promise, "from %s to %s, %d frames until %s were %s (%s)",
		first.from, first.to, len(frames), s.history.clock(last.sent), fate, first.route())
}
