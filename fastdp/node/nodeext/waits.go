package nodeext

import (
	"context"
	"sync/atomic"
)

// A Wait describes a step of a request that needs other hosts. It completes the phrase "waiting for".
type Wait string

// The waits that the node's status does not reveal.
const (
	WaitRecords  Wait = "other hosts, which may have a workload with the same ID"
	WaitReturn   Wait = "other hosts, to which the workload may have moved while this host was away"
	WaitHandover Wait = "the workload's current host to hand it over"
	WaitNetworks Wait = "other hosts to send or confirm the named network"
)

type waitKey struct{}

// TrackWaits returns a context for one request to a node, and a function that returns the request's current
// Wait, or "". The function may be called from any goroutine.
func TrackWaits(ctx context.Context) (_ context.Context, current func() Wait) {
	tracked := new(atomic.Value)
	tracked.Store(Wait(""))
	return context.WithValue(ctx, waitKey{}, tracked), func() Wait { return tracked.Load().(Wait) }
}

// Begin makes w the current Wait of a request until end is called.
func (w Wait) Begin(ctx context.Context) (end func()) {
	tracked, ok := ctx.Value(waitKey{}).(*atomic.Value)
	if !ok {
		return func() {}
	}

	previous := tracked.Swap(w)
	return func() { tracked.Store(previous) }
}
