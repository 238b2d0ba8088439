package optional

import "time"

// A Queue is embedded in an overlay.Bundle. It tells the mesh whether the line to a neighbour is congested,
// without adding a method to the Bundle's public API.
type Queue struct{ delay func() time.Duration }

// NewQueue returns a Queue that calls delay, which must be fast and safe for concurrent use.
func NewQueue(delay func() time.Duration) Queue { return Queue{delay} }

func (q Queue) queueDelay() time.Duration { return q.delay() }

// QueueDelay returns how long the probes of a bundle currently wait in queues. It is zero on a healthy line.
func QueueDelay(bundle interface{ queueDelay() time.Duration }) time.Duration {
	return bundle.queueDelay()
}
