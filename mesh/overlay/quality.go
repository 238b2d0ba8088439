package overlay

import "time"

// Quality is what the probes of a [ProbedLink] have measured. The zero value means that nothing is known.
type Quality struct {
	Base     time.Duration // the round trip without queues
	Smoothed time.Duration // the recent round trip, with queues
	Queue    time.Duration // how long probes wait in queues; zero if the delay could be mere jitter
	Recent   ProbeCount    // the last 256 probes
	Total    ProbeCount    // all probes; it wraps around
	Carried  uint64        // the bytes of all frames so far, in both directions
	// Congested is true if the path has a queue while it carries enough frames to have caused that queue.
	Congested bool
	Answered  time.Time // when the last answer arrived
	// Suspect is true if the path still counts as up, but two probes in a row have timed out.
	Suspect bool
}

// A ProbeCount is a number of probes, and how many of them got no answer. An outage counts as two lost probes.
type ProbeCount struct{ Probes, Lost uint32 }

// Loss returns the share of lost probes, from 0 to 1.
func (c ProbeCount) Loss() float64 { return float64(c.Lost) / float64(max(c.Probes, 1)) }

// Since returns the probes that were added to an earlier count.
func (c ProbeCount) Since(earlier ProbeCount) ProbeCount {
	return ProbeCount{Probes: c.Probes - earlier.Probes, Lost: c.Lost - earlier.Lost}
}
