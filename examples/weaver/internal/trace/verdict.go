package trace

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
)

// outcome is what the sender of a probe has noticed. Its zero value means that there was no answer.
type outcome struct {
	// Flow identifies the packets of the probe.
	Flow capture.Flow `json:"flow"`
	// Answer is the time until an answer came, 0 if none did.
	Answer time.Duration `json:"answer,omitempty"`
	// Refused says that the answer was a refusal: nothing listens on the port.
	Refused bool `json:"refused,omitempty"`
	// Error is why the probe could not be sent.
	Error string `json:"error,omitempty"`
}

// place is a point with its host.
type place struct {
	*Point
	host string
}

func (p place) String() string { return fmt.Sprintf("%s, %s %s", p.host, p.Kind, p.Name) }

// judge sets Arrived and Summary.
func (r *Result) judge(o outcome) {
	var places []place
	for i := range r.Hops {
		for k := range r.Hops[i].Points {
			places = append(places, place{&r.Hops[i].Points[k], r.Hops[i].Host})
		}
	}
	last := -1 // the last place at which the packet was seen
	for i, p := range places {
		if p.Visible && p.Sent >= 0 {
			last = i
		}
	}
	to := cmp.Or(r.To.Name, r.To.Addr.String())
	resolution := "ARP request"
	if r.From.Addr.Is6() {
		resolution = "neighbour solicitation"
	}
	r.Arrived = o.Answer > 0 || !r.OnlyARP && last >= 0 && places[last].Kind == Container && last == len(places)-1 && len(places) > 1
	// A reply at the sender proves delivery, even if the destination's host cannot report.
	replied := !r.OnlyARP && len(places) > 0 && places[0].Visible && places[0].Answered >= 0
	r.Arrived = r.Arrived || replied
	// UDP is not acknowledged, so silence means nothing once the packet is out of sight.
	unconfirmed := !r.Arrived && !r.OnlyARP && last >= 0 && r.Number == capture.UDP && r.outOfSight(places, last)
	if r.Arrived || unconfirmed {
		r.withdrawFaults(places)
	}
	switch {
	case o.Error != "":
		r.Summary = "NOT SENT: " + o.Error
	case o.Refused:
		r.Summary = fmt.Sprintf("refused after %s: nothing listens on %s in %s", milliseconds(o.Answer), r.Protocol, to)
	case o.Answer > 0:
		r.Summary = "answered after " + milliseconds(o.Answer)
	case r.Arrived:
		r.Summary = r.noAnswer(places, to)
	case last >= 0 && places[last].Kind == Gateway && places[last].Fault == "":
		r.Summary = fmt.Sprintf("UNCONFIRMED: reached the gateway %s, but %s did not reply; check that machine, and the gateway's firewall", r.To.Host, to)
	case unconfirmed:
		r.Summary = fmt.Sprintf("UNCONFIRMED: last seen at %s; no host reports on the rest of the path, and UDP needs no reply", places[last])
	case r.OnlyARP && last == len(places)-1 && places[last].Kind == Container:
		r.Summary = fmt.Sprintf("NOT SENT: %s does not answer %ss", to, resolution)
	case r.OnlyARP:
		r.Summary = "NOT SENT: the " + resolution + " was dropped " + r.dropped(places, last)
	default:
		r.Summary = "DROPPED " + r.dropped(places, last)
	}
}

// outOfSight reports whether the packet was last seen on its way to a host that cannot report, with
// no known fault ahead of it.
func (r *Result) outOfSight(places []place, last int) bool {
	for _, p := range places[last:] {
		if p.Fault != "" && !r.unknownDestination(p) {
			return false
		}
	}
	return r.To.Peer == 0 || r.silent() != "" && last == len(places)-1
}

// unknownDestination reports whether p is the point at which the path ends because no host claims
// the destination address.
func (r *Result) unknownDestination(p place) bool { return r.To.Peer == 0 && p.Kind == Overlay }

// withdrawFaults turns the faults that hosts predicted into remarks, for a packet that was not
// found to be dropped.
func (r *Result) withdrawFaults(places []place) {
	for _, p := range places {
		switch {
		case p.Fault == "":
		case r.unknownDestination(p):
			p.Name, p.Text = "unknown", fmt.Sprintf("not followed further: no host reports a container with the address %s", r.To.Addr)
		default:
			p.Text = "passed, although " + p.Fault
		}
		p.Fault = ""
	}
}

// dropped says where a packet was lost that was last seen at a place, and why.
func (r *Result) dropped(places []place, last int) string {
	for _, p := range places[last+1:] {
		if p.Fault != "" {
			return fmt.Sprintf("at %s: %s", p, p.Fault)
		}
	}
	if last >= 0 && places[last].Fault != "" {
		return fmt.Sprintf("at %s: %s", places[last], places[last].Fault)
	}
	if silent := r.silent(); silent != "" {
		return silent
	}
	if last < 0 && len(places) > 0 {
		return fmt.Sprintf("in the container %s: %s", r.From.Name, cmp.Or(places[0].Hint, "nothing left its interface"))
	}
	for _, p := range places[last+1:] {
		if p.Visible {
			return fmt.Sprintf("between %s and %s: %s", places[last], p, cmp.Or(p.Hint, "reason unknown"))
		}
	}
	return "after " + places[max(0, last)].String()
}

func (r *Result) silent() string {
	for _, h := range r.Hops {
		if h.Silent != "" {
			return fmt.Sprintf("at %s or after it: %s", h.Host, h.Silent)
		}
	}
	return ""
}

// noAnswer says why there was no answer to a packet that has arrived.
func (r *Result) noAnswer(places []place, to string) string {
	// The answer travels backwards, so this is the place at which it was seen last.
	first := slices.IndexFunc(places, func(p place) bool { return p.Visible && p.Answered >= 0 })
	switch {
	case first == 0:
		return "arrived and was answered"
	case first > 0:
		return fmt.Sprintf("arrived, but the answer was DROPPED after %s; trace the return path from %s", places[first], to)
	case r.Number == capture.UDP:
		return fmt.Sprintf("arrived at %s, which did not reply; that is normal for many UDP services", to)
	}
	return fmt.Sprintf("arrived at %s, which did not reply; check the container's own firewall and routes", to)
}
