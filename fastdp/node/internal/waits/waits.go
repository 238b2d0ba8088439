// Package waits lets a slow request to a node tell its caller what it is waiting for.
package waits

import (
	"context"
	"sync/atomic"
)

// A Wait describes a step of a request that needs other hosts. It completes the phrase "waiting for".
type Wait string

// The waits that the node's status does not reveal.
const (
	Records  Wait = "other hosts, which may have a workload with the same ID"
	Return   Wait = "other hosts, to which the workload may have moved while this host was away"
	Handover Wait = "the workload's current host to hand it over"
	Networks Wait = "other hosts to send or confirm the named network"
)

type waitKey struct{}

// Track returns a context for one request to a node, and a function that returns the request's current
// Wait, or "". The function may be called from any goroutine.
func Track(ctx context.Context) (_ context.Context, current func() string) {
	tracked := new(atomic.Value)
	tracked.Store(Wait(""))
	return context.WithValue(ctx, waitKey{}, tracked), func() string { return string(tracked.Load().(Wait)) }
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
