// Package steady sends the traffic that must not notice a daemon's restart: pings, TCP connections and
// DNS lookups. It reports what was lost, duplicated, refused or delayed.
package steady

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// A Namespace opens sockets in a network namespace.
type Namespace interface {
	Do(fn func() error) error
}

// Traffic is a set of flows that run until Close. Its methods must not be called concurrently.
type Traffic struct {
	slowdown time.Duration
	ctx      context.Context
	stop     context.CancelFunc
	running  sync.WaitGroup
	flows    []*flow
}

// New returns traffic without flows. All intervals and timeouts are multiplied by slowdown, which is 1
// except in an emulated machine.
func New(slowdown int) *Traffic {
	ctx, stop := context.WithCancel(context.Background())
	return &Traffic{slowdown: time.Duration(slowdown), ctx: ctx, stop: stop}
}

// Close ends all flows and servers.
func (t *Traffic) Close() {
	t.stop()
	t.running.Wait()
}

// Take waits until every flow works, and then for at most grace for the remaining answers. It reports
// on the probes that were sent between the previous call and the start of this call. If ctx ends first,
// Take also returns an error that names a broken flow.
func (t *Traffic) Take(ctx context.Context, grace time.Duration) (Report, error) {
	ends := make([]int, len(t.flows))
	for i, f := range t.flows {
		ends[i] = f.sent()
	}
	var broken error
	for i, f := range t.flows {
		if !await(ctx, func() bool { return f.answeredFrom(ends[i]) }) {
			broken = fmt.Errorf("%s does not work: %w", f.name, ctx.Err())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	var report Report
	for i, f := range t.flows {
		await(ctx, func() bool { return f.completeBefore(ends[i]) })
		report = append(report, f.take(ends[i]))
	}
	return report, broken
}

// await polls a condition, and reports whether it became true before ctx ended.
func await(ctx context.Context, done func() bool) bool {
	for !done() {
		if backoff.Sleep(ctx, 5*time.Millisecond) != nil {
			return false
		}
	}
	return true
}

// add starts a flow. It calls probe at an interval, or later if the previous call has not returned.
func (t *Traffic) add(f *flow, interval time.Duration, probe func(sequence int)) {
	t.flows = append(t.flows, f)
	t.running.Go(func() {
		tick := time.NewTicker(interval * t.slowdown)
		defer tick.Stop()
		for t.ctx.Err() == nil {
			probe(f.send())
			select {
			case <-tick.C:
			case <-t.ctx.Done():
			}
		}
	})
}

// own closes a socket when the traffic ends. The returned function closes it earlier.
func (t *Traffic) own(socket io.Closer) (release func()) {
	stop := context.AfterFunc(t.ctx, func() { _ = socket.Close() })
	return func() {
		stop()
		_ = socket.Close()
	}
}

// Kind is the type of a flow.
type Kind string

// The kinds of flows.
const (
	Ping       Kind = "ping"
	Connection Kind = "connection"
	Lookup     Kind = "lookup"
)

// A Result describes the probes of one flow.
type Result struct {
	Kind       Kind
	Name       string
	Sent       int
	Lost       int           // had no answer
	Duplicates int           // further answers to one probe
	Failed     int           // reset connections, and lookups that a resolver would give up
	Denied     int           // failed lookups whose answer was that the name or its address does not exist
	Longest    time.Duration // from a probe to its answer
	Err        error         // of the first failure
}

// Flawless reports whether every probe had exactly one correct answer.
func (r Result) Flawless() bool { return r.Lost == 0 && r.Duplicates == 0 && r.Failed == 0 }

func (r Result) String() string {
	text := fmt.Sprintf("%s: %d sent, %d lost, %d duplicates, %d failed, longest delay %v",
		r.Name, r.Sent, r.Lost, r.Duplicates, r.Failed, r.Longest.Round(time.Millisecond))
	if r.Err != nil {
		text += ": " + r.Err.Error()
	}
	return text
}

// A Report has a result for each flow.
type Report []Result

// Longest returns the longest delay of the flows of one kind.
func (r Report) Longest(kind Kind) (longest time.Duration) {
	for _, result := range r {
		if result.Kind == kind {
			longest = max(longest, result.Longest)
		}
	}
	return longest
}

func (r Report) String() string {
	var text strings.Builder
	for _, result := range r {
		fmt.Fprintln(&text, result)
	}
	return text.String()
}
