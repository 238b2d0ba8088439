package sendq

import "sync/atomic"

// Counters counts the traffic of one channel across all connections.
type Counters struct {
	Received, ReceivedBytes atomic.Uint64
	Sent, SentBytes         atomic.Uint64
	Dropped                 atomic.Uint64
}

// CountSent counts one outgoing message.
func (c *Counters) CountSent(bytes int) {
	c.Sent.Add(1)
	c.SentBytes.Add(uint64(bytes))
}

// CountReceived counts one incoming message.
func (c *Counters) CountReceived(bytes int) {
	c.Received.Add(1)
	c.ReceivedBytes.Add(uint64(bytes))
}
