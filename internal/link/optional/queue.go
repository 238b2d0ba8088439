package optional

import "time"

// A Queue is embedded in an vswitch.Bundle. It tells the mesh whether the line to a neighbour is congested,
// without adding a method to the Bundle's public API.
type Queue struct{ links QueuedLinks }

// QueuedLinks are the links of a connection.
type QueuedLinks interface {
	// QueueDelay must be fast and safe for concurrent use.
	QueueDelay() time.Duration
}

// NewQueue returns the Queue of some links.
func NewQueue(links QueuedLinks) Queue { return Queue{links} }

func (q Queue) queueDelay() time.Duration { return q.links.QueueDelay() }

// QueueDelay returns how long the probes of a bundle currently wait in queues. It is zero on a healthy line.
func QueueDelay(bundle interface{ queueDelay() time.Duration }) time.Duration {
	return bundle.queueDelay()
}
