package steady

import (
	"errors"
	"slices"
	"sync"
	"time"
)

// A flow records the outcomes of numbered probes. It is safe for concurrent use.
type flow struct {
	kind Kind
	name string

	mu     sync.Mutex
	probes []probe // by sequence number
	taken  int     // probes that have been reported
}

type probe struct {
	sent    time.Time
	delay   time.Duration // of the first answer
	answers int
	err     error
}

func newFlow(kind Kind, name string) *flow { return &flow{kind: kind, name: string(kind) + " " + name} }

// send records a probe, and returns its sequence number.
func (f *flow) send() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.probes = append(f.probes, probe{sent: time.Now()})
	return len(f.probes) - 1
}

// finish records an answer to a probe, or its failure. It ignores unknown sequence numbers.
func (f *flow) finish(sequence int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if sequence < 0 || sequence >= len(f.probes) {
		return
	}
	p := &f.probes[sequence]
	if err != nil {
		p.err = err
		return
	}
	if p.answers == 0 {
		p.delay = time.Since(p.sent)
	}
	p.answers++
}

func (f *flow) sent() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.probes)
}

// answeredFrom reports whether the given probe or a later one has been answered.
func (f *flow) answeredFrom(sequence int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.probes[sequence:], func(p probe) bool { return p.answers > 0 })
}

// completeBefore reports whether all unreported probes before end have an outcome.
func (f *flow) completeBefore(end int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !slices.ContainsFunc(f.probes[f.taken:end], func(p probe) bool { return p.answers == 0 && p.err == nil })
}

// take reports the unreported probes before end.
func (f *flow) take(end int) Result {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := Result{Kind: f.kind, Name: f.name, Sent: end - f.taken}
	for _, p := range f.probes[f.taken:end] {
		switch {
		case p.err != nil:
			r.Failed++
		case p.answers == 0:
			r.Lost++
		default:
			r.Duplicates += p.answers - 1
			r.Longest = max(r.Longest, p.delay)
		}
		if errors.Is(p.err, errDenied) {
			r.Denied++
		}
		if r.Err == nil {
			r.Err = p.err
		}
	}
	f.taken = end
	return r
}
